//! The plots of `--latencies`, as SVG.

use std::time::Duration;

use dunlin_sim::trial::latencies::{Latencies, Outage, Pattern, REGIONS};

use crate::latencies::keyspace;

/// The colour of each region. People who confuse red and green can tell them apart.
const COLOURS: [&str; 3] = ["#0072b2", "#d55e00", "#009e73"];
const WIDTH: f64 = 860.0;
/// The width reserved for the names of the rows.
const LEFT: f64 = 150.0;
/// The height of a row.
const ROW: f64 = 17.0;
/// The ends of the logarithmic scale, in milliseconds.
const SCALE: (f64, f64) = (0.7, 3_000.0);

/// A picture that is being drawn.
#[derive(Default)]
struct Svg(String);

impl Svg {
    fn add(&mut self, element: &str) {
        self.0.push_str(element);
        self.0.push('\n');
    }

    fn text(&mut self, (x, y): (f64, f64), style: &str, text: &str) {
        self.add(&format!(
            r#"<text x="{x:.0}" y="{y:.0}" {style}>{text}</text>"#
        ));
    }

    /// Draws a path, which `steps` describes as SVG does.
    fn path(&mut self, steps: &str, colour: &str, width: f64, style: &str) {
        self.add(&format!(
            r#"<path d="{steps}" stroke="{colour}" stroke-width="{width}" {style}/>"#
        ));
    }

    /// Names the colours of the regions, from the one at `first` on.
    fn legend(&mut self, first: usize, label: impl Fn(usize) -> String) {
        for (region, colour) in COLOURS.iter().enumerate().skip(first) {
            let x = LEFT + 230.0 * (region - first) as f64;
            self.path(&format!("M{x} 36h12"), colour, 10.0, "");
            self.text((x + 17.0, 40.0), "", &label(region));
        }
    }

    fn finish(self, height: f64) -> String {
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" font-family="sans-serif" font-size="12" fill="#222">
<rect width="100%" height="100%" fill="#fff"/>
{}</svg>
"##,
            self.0
        )
    }
}

const BOLD: &str = r#"font-weight="bold""#;
const MIDDLE: &str = r#"text-anchor="middle""#;
const END: &str = r#"text-anchor="end""#;
const GRID: &str = "#ddd";

/// Draws a panel for each pattern, with a dot at each median and a line up to the 99th percentile.
pub(crate) fn latencies(latencies: &Latencies) -> String {
    let mut svg = Svg::default();
    let title = "Latency in ms, on a logarithmic scale: a dot at p50, and a line up to p99";
    svg.text((LEFT, 18.0), BOLD, title);
    let round_trip = |region: usize| latencies.round_trips[region].as_millis();
    svg.legend(0, |it| {
        format!("{}, R = {} ms", REGIONS[it], round_trip(it))
    });
    let panel = (WIDTH - LEFT) / Pattern::ALL.len() as f64;
    let x_of = |pattern: usize, millis: f64| {
        let share = (millis.clamp(1.0, SCALE.1) / SCALE.0).ln() / (SCALE.1 / SCALE.0).ln();
        LEFT + panel * pattern as f64 + (panel - 16.0) * share
    };
    let (mut dots, mut lines) = ([const { String::new() }; 3], [const { String::new() }; 3]);
    let mut y = 48.0;
    for rows in latencies
        .rows
        .chunk_by(|one, next| one.serial == next.serial)
    {
        y += 24.0;
        svg.text(
            (LEFT - 10.0, y),
            &format!("{END} {BOLD}"),
            &keyspace(&rows[0].serial),
        );
        let (top, height) = (y + 6.0, ROW * rows.len() as f64);
        for (number, pattern) in Pattern::ALL.iter().enumerate() {
            svg.text((x_of(number, 32.0), y), MIDDLE, &pattern.to_string());
            for millis in [1.0, 10.0, 100.0, 1_000.0] {
                let x = x_of(number, millis);
                svg.path(&format!("M{x:.0} {top}v{height}"), GRID, 1.0, "");
                let style = format!(r#"{MIDDLE} font-size="10""#);
                svg.text((x, top + height + 11.0), &style, &millis.to_string());
            }
        }
        y = top;
        for (place, row) in rows.iter().enumerate() {
            if place % 2 == 0 {
                let stripe = format!("M0 {}H{WIDTH}", y + ROW / 2.0);
                svg.path(&stripe, "#000", ROW, r#"opacity=".04""#);
            }
            svg.text((LEFT - 10.0, y + 13.0), END, &row.work);
            for (pattern, cells) in row.cells.iter().enumerate() {
                for (region, cell) in cells.iter().enumerate() {
                    let [from, to] =
                        [cell.p50, cell.p99].map(|it| x_of(pattern, it.as_secs_f64() * 1e3));
                    let at = format!("M{from:.0} {}", y + 4.0 + 4.5 * region as f64);
                    dots[region] += &format!("{at}h.1");
                    lines[region] += &format!("{at}H{to:.0}");
                }
            }
            y += ROW;
        }
        y += 12.0;
    }
    for (region, colour) in COLOURS.iter().enumerate() {
        svg.path(&lines[region], colour, 1.5, "");
        svg.path(&dots[region], colour, 5.5, r#"stroke-linecap="round""#);
    }
    svg.finish(y + 8.0)
}

/// Draws a lane for each kind of operation, with a stroke for each success.
pub(crate) fn outage(outage: &Outage) -> String {
    let mut svg = Svg::default();
    let title = format!(
        "{} is killed under load: a stroke for each success",
        REGIONS[0]
    );
    svg.text((LEFT, 18.0), BOLD, &title);
    svg.legend(1, |region| format!("a client in {}", REGIONS[region]));
    let right = WIDTH - 115.0;
    let x_of = |at: Duration| LEFT + (right - LEFT) * at.div_duration_f64(Outage::LENGTH);
    svg.text((WIDTH - 8.0, 64.0), &format!("{END} {BOLD}"), "Longest gap");
    let (mut strokes, mut y) = ([const { String::new() }; 2], 48.0);
    for lanes in outage.lanes.chunk_by(|one, next| one.serial == next.serial) {
        y += 20.0;
        let style = format!("{END} {BOLD}");
        svg.text((LEFT - 10.0, y - 4.0), &style, &keyspace(&lanes[0].serial));
        for lane in lanes {
            svg.text((LEFT - 10.0, y + 12.0), END, &lane.work);
            let gap = if lane.can_be_met {
                format!("{} ms", lane.longest_gap().as_millis())
            } else {
                "needs the region".to_owned()
            };
            svg.text((WIDTH - 8.0, y + 12.0), END, &gap);
            for (region, times) in lane.successes.iter().enumerate() {
                // Relative steps keep the file small.
                strokes[region] += &format!("M0 {}", y + 1.0 + 7.0 * region as f64);
                let mut last = 0.0;
                for x in times.iter().map(|at| x_of(*at).round()) {
                    let back = if last == 0.0 { 0 } else { -7 };
                    strokes[region] += &format!("m{} {back}v7", x - last);
                    last = x;
                }
            }
            y += ROW + 2.0;
        }
    }
    for second in 0..=Outage::LENGTH.as_secs() {
        let x = x_of(Duration::from_secs(second));
        svg.path(&format!("M{x:.0} 66V{y}"), GRID, 1.0, "");
        if second % 5 == 0 {
            svg.text((x, y + 14.0), MIDDLE, &format!("{second} s"));
        }
    }
    for (region, strokes) in strokes.iter().enumerate() {
        svg.path(strokes, COLOURS[region + 1], 2.0, "");
    }
    let x = x_of(Outage::KILLED_AT);
    svg.path(&format!("M{x:.0} 62V{y}"), "#222", 1.5, "");
    svg.text((x, 58.0), MIDDLE, "killed");
    svg.finish(y + 24.0)
}
