"use strict";
// Draws the lanes of the run. Operations are drawn on a canvas, because there may be thousands.
const data = JSON.parse(document.getElementById("data").textContent);
const $ = id => document.getElementById(id);
const FATES = [["done", "done"], ["refused", "refused, changed nothing"], ["unknown", "outcome unknown"], ["unfinished", "never ended"]];

const operations = data.operations.map(([lane, key, began, ended, fate, asked, answered, marked]) =>
  ({ lane, key, began, ended: ended ?? data.length, open: ended === null, fate, asked, answered, marked }));
const faults = data.faults.map(([lanes, began, ended, what]) =>
  ({ lanes, began, ended: ended ?? data.length, open: ended === null, what }));
const marked = operations.filter(o => o.marked);
const focus = { began: Math.min(...marked.map(o => o.began)), ended: Math.max(...marked.map(o => o.ended)) };

const ROW = 18, GAP = 6, TOP = 34, MOST_ROWS = 20;
const canvas = $("lanes"), pen = canvas.getContext("2d"), tip = $("tip");
const span = Math.max(data.length, 0.001);
const view = { from: 0, to: span, key: null, fates: [true, true, true, true] };
let shown = [], rows = [], width = 0, gutter = 0, drag = null, pointed = null, waiting = false;

function clock(millis, digits = 3) {
  const seconds = millis / 1000, h = Math.floor(seconds / 3600), m = Math.floor(seconds / 60) % 60;
  const rest = (seconds % 60).toFixed(digits);
  if (!h && !m) return rest + " s";
  const padded = rest.padStart(digits ? digits + 3 : 2, "0");
  return h ? `${h}:${String(m).padStart(2, "0")}:${padded}` : `${m}:${padded}`;
}

function length(millis) {
  if (millis >= 1000) return (millis / 1000).toFixed(2) + " s";
  return millis >= 1 ? millis.toFixed(1) + " ms" : Math.round(millis * 1000) + " µs";
}

// Puts spans of time that overlap into rows of their own. Returns how many rows that takes.
function pack(spans) {
  const free = [];
  for (const s of spans) {
    let row = free.findIndex(end => end <= s.began);
    if (row < 0) row = free.length < MOST_ROWS ? free.length : free.indexOf(Math.min(...free));
    free[row] = Math.max(s.ended, s.began + 1e-6);
    s.row = row;
  }
  return free.length;
}

// Chooses what the filters let through, and gives each lane its place.
function arrange() {
  shown = operations.filter(o => (view.key === null || o.key === view.key) && view.fates[o.fate]);
  const perLane = data.lanes.map(() => []);
  for (const o of shown) perLane[o.lane].push(o);
  const perNode = data.lanes.map(() => []);
  for (const f of faults) for (const lane of f.lanes) if (lane < data.nodes) perNode[lane].push({ ...f, fault: f });
  rows = [];
  let y = TOP;
  data.lanes.forEach((name, lane) => {
    const isNode = lane < data.nodes;
    if (!isNode && view.key !== null && !perLane[lane].length) return;
    const bars = isNode ? perNode[lane].sort((a, b) => a.began - b.began) : perLane[lane];
    const height = Math.max(pack(bars), 1) * ROW + GAP;
    rows[lane] = { name, y, height, bars, isNode };
    y += height;
  });
  canvas.style.height = y + 4 + "px";
  draw();
}

const x = time => gutter + (time - view.from) / (view.to - view.from) * (width - gutter);
const timeAt = px => view.from + (px - gutter) / (width - gutter) * (view.to - view.from);

function draw() {
  if (waiting) return;
  waiting = true;
  requestAnimationFrame(() => { waiting = false; paint(); });
}

function fitted(text, room) {
  if (pen.measureText(text).width <= room) return text;
  let length = Math.floor(text.length * room / pen.measureText(text).width) - 1;
  return length > 3 ? text.slice(0, length) + "…" : "";
}

function paint() {
  const style = getComputedStyle(document.documentElement), colour = name => style.getPropertyValue("--" + name).trim();
  const scale = Math.max(devicePixelRatio || 1, 2), height = parseFloat(canvas.style.height);
  width = canvas.clientWidth;
  canvas.width = width * scale;
  canvas.height = height * scale;
  pen.setTransform(scale, 0, 0, scale, 0, 0);
  pen.font = "12px system-ui, sans-serif";
  pen.textBaseline = "middle";
  const widest = Math.max(0, ...rows.filter(Boolean).map(row => pen.measureText(row.name).width));
  gutter = Math.min(widest + 22, width * 0.28, 200);

  const isVisible = s => s.ended >= view.from && s.began <= view.to;
  const box = (s, y, h, least) => {
    const from = Math.max(x(s.began), gutter), to = Math.min(x(s.ended), width);
    return [from, y, Math.max(to - from, least), h];
  };

  rows.forEach((row, lane) => {
    if (lane % 2) return;
    pen.fillStyle = colour("stripe");
    pen.fillRect(0, row.y, width, row.height);
  });
  grid(colour, height);

  pen.save();
  pen.beginPath();
  pen.rect(gutter, 0, width - gutter, height);
  pen.clip();
  // A fault shades every lane that it hits. On nodes it is a bar with its sentence.
  pen.fillStyle = colour("fault");
  for (const f of faults) {
    if (!isVisible(f)) continue;
    pen.globalAlpha = f === pointed ? 0.3 : 0.1;
    for (const lane of f.lanes) if (rows[lane]) pen.fillRect(...box(f, rows[lane].y, rows[lane].height, 2));
  }
  pen.globalAlpha = 1;
  for (const row of rows) {
    if (!row?.isNode) continue;
    for (const bar of row.bars) {
      if (!isVisible(bar)) continue;
      const [left, top, wide, high] = box(bar, row.y + GAP / 2 + bar.row * ROW + 1, ROW - 2, 3);
      pen.globalAlpha = 0.35;
      pen.fillStyle = colour("fault");
      pen.fillRect(left, top, wide, high);
      pen.globalAlpha = 1;
      pen.fillStyle = colour("text");
      if (wide > 40) pen.fillText(fitted(bar.what, wide - 10), left + 5, top + high / 2 + 1);
    }
  }
  // Rare fates are drawn last, so that they stay visible among thousands.
  for (const fate of [0, 1, 2, 3]) {
    pen.fillStyle = colour(FATES[fate][0]);
    for (const o of shown) {
      if (o.fate !== fate || !isVisible(o) || !rows[o.lane]) continue;
      const [left, top, wide, high] = box(o, rows[o.lane].y + GAP / 2 + o.row * ROW + 2, ROW - 4, 1.5);
      // A gap separates calls that follow each other at once.
      pen.fillRect(left, top, Math.max(wide - 1, 1.5), high);
      if (wide > 80) {
        const ink = pen.fillStyle;
        pen.fillStyle = colour("text");
        pen.fillText(fitted(`${o.asked} → ${o.answered}`, wide - 10), left + 5, top + high / 2 + 1);
        pen.fillStyle = ink;
      }
    }
  }
  // A bracket at the top shows where to look for the contradiction.
  if (marked.length) {
    const [left, , wide] = box(focus, 0, 0, 4);
    pen.fillStyle = colour("bad");
    if (isVisible(focus)) pen.fillRect(left, 15, wide, 3);
  }
  outline(marked, colour("bad"), box, isVisible);
  if (pointed && pointed.asked !== undefined) outline([pointed], colour("text"), box, isVisible);
  let free = 0;
  pen.fillStyle = colour("note");
  for (const [at, text] of data.notes) {
    if (at < view.from || at > view.to) continue;
    const left = x(at), words = fitted(text, 200);
    pen.globalAlpha = 0.4;
    pen.fillRect(left, 20, 1, height);
    pen.globalAlpha = 1;
    // Where notes are close together, only some have room for their words. The list has them all.
    if (left < free) continue;
    pen.fillText(words, left + 4, 26);
    free = left + pen.measureText(words).width + 12;
  }
  if (drag && drag.moved) {
    pen.globalAlpha = 0.2;
    pen.fillStyle = colour("done");
    pen.fillRect(Math.min(drag.start, drag.now), 0, Math.abs(drag.now - drag.start), height);
    pen.globalAlpha = 1;
  }
  pen.restore();

  pen.fillStyle = colour("text");
  for (const row of rows) if (row) pen.fillText(fitted(row.name, gutter - 16), 10, row.y + row.height / 2);
}

function outline(list, colour, box, isVisible) {
  pen.strokeStyle = colour;
  pen.lineWidth = 2;
  for (const o of list) {
    if (!isVisible(o) || !rows[o.lane] || !shown.includes(o)) continue;
    const [left, top, wide, high] = box(o, rows[o.lane].y + GAP / 2 + o.row * ROW + 1, ROW - 2, 3);
    pen.strokeRect(left - 1, top, wide + 2, high);
  }
}

// Draws the times at the top, at round distances.
function grid(colour, height) {
  const rough = (view.to - view.from) / Math.max((width - gutter) / 110, 1);
  const power = 10 ** Math.floor(Math.log10(rough));
  let step = [1, 2, 5, 10].map(n => n * power).find(n => n >= rough);
  if (rough > 10000) step = [15e3, 30e3, 60e3, 120e3, 300e3, 600e3, 1800e3, 3600e3].find(n => n >= rough) ?? Math.ceil(rough / 3600e3) * 3600e3;
  const digits = step >= 1000 ? 0 : step >= 100 ? 1 : step >= 10 ? 2 : 3;
  for (let at = Math.ceil(view.from / step) * step; at <= view.to; at += step) {
    pen.fillStyle = colour("line");
    pen.fillRect(x(at), 12, 1, height);
    pen.fillStyle = colour("soft");
    const label = clock(at, digits), room = pen.measureText(label).width;
    pen.fillText(label, Math.min(Math.max(x(at) - room / 2, gutter), width - room - 2), 8);
  }
}

function zoom(from, to) {
  const least = Math.min(0.01, span);
  const length = Math.min(Math.max(to - from, least), span);
  view.from = Math.min(Math.max((from + to - length) / 2, 0), span - length);
  view.to = view.from + length;
  draw();
  list();
}

function scaled(factor, around = (view.from + view.to) / 2) {
  zoom(around - (around - view.from) * factor, around + (view.to - around) * factor);
}

// Finds what lies under the pointer: an operation, or else a fault.
function find(px, py) {
  const lane = rows.findIndex(row => row && py >= row.y && py < row.y + row.height);
  if (lane < 0 || px < gutter) return null;
  const row = rows[lane], at = Math.floor((py - row.y - GAP / 2) / ROW);
  const distance = bar => Math.max(x(bar.began) - px, px - Math.max(x(bar.ended), x(bar.began) + 2), 0);
  let best = null, least = 4;
  for (const bar of row.bars) {
    if (bar.row !== at) continue;
    const far = distance(bar) - (bar.marked ? 0.5 : 0);
    if (far < least) [best, least] = [bar, far];
  }
  return best?.fault ?? best ?? faults.find(f => f.lanes.includes(lane) && distance(f) < 1) ?? null;
}

function describe(thing) {
  const until = thing.open ? "never ended" : `to ${clock(thing.ended)}, ${length(thing.ended - thing.began)}`;
  const when = `${clock(thing.began)} ${until}`;
  if (thing.what) return [thing.what, when];
  const key = data.keys[thing.key];
  const who = data.lanes[thing.lane] + (key ? `, key ${key}` : "");
  return [`${thing.asked} → ${thing.answered}`, `${who}\n${when}\n${FATES[thing.fate][1]}`];
}

function point(event) {
  const { left, top } = canvas.getBoundingClientRect(), px = event.clientX - left, py = event.clientY - top;
  const found = drag?.moved ? null : find(px, py);
  if (found !== pointed) { pointed = found; draw(); }
  tip.hidden = !found;
  if (!found) return;
  const [head, rest] = describe(found), bold = document.createElement("b");
  bold.textContent = head;
  tip.replaceChildren(bold, rest);
  tip.style.left = Math.max(Math.min(px + 14, width - tip.offsetWidth - 6), 4) + "px";
  const below = py + 18 + tip.offsetHeight < canvas.clientHeight;
  tip.style.top = Math.max(below ? py + 18 : py - tip.offsetHeight - 10, 2) + "px";
}

// Lists the operations of the visible time, as text that can be searched and copied.
function list() {
  const MOST = 200, table = $("listing").querySelector("table");
  const visible = shown.filter(o => o.ended >= view.from && o.began <= view.to);
  const few = visible.length > MOST ? `, the first ${MOST} of them` : "";
  $("listing").querySelector("summary").textContent = `${visible.length.toLocaleString("en")} operations as text${few}`;
  if (!$("listing").open) return;
  table.replaceChildren(...visible.slice(0, MOST).map(o => {
    const row = document.createElement("tr");
    const cells = [clock(o.began), o.open ? "never ended" : length(o.ended - o.began), data.lanes[o.lane], data.keys[o.key], `${o.asked} → ${o.answered}`];
    for (const text of cells) row.insertCell().textContent = text;
    return row;
  }));
}

for (const key of [...data.keys].sort()) $("keys").append(new Option(key));
$("key").oninput = () => {
  const number = data.keys.indexOf($("key").value);
  view.key = number < 0 ? null : number;
  arrange();
  list();
};
FATES.forEach(([name, words], fate) => {
  const count = operations.filter(o => o.fate === fate).length;
  if (!count) return;
  const label = document.createElement("label"), box = document.createElement("input");
  box.type = "checkbox";
  box.checked = true;
  box.style.accentColor = `var(--${name})`;
  box.onchange = () => { view.fates[fate] = box.checked; arrange(); list(); };
  label.append(box, `${words} (${count.toLocaleString("en")})`);
  $("fates").append(label);
});
$("in").onclick = () => scaled(0.5);
$("out").onclick = () => scaled(2);
$("all").onclick = () => zoom(0, span);
$("focus").hidden = !marked.length;
$("focus").onclick = () => {
  const margin = Math.max((focus.ended - focus.began) * 0.1, 1);
  zoom(focus.began - margin, focus.ended + margin);
};
$("listing").ontoggle = list;

canvas.onpointerdown = event => {
  const start = event.clientX - canvas.getBoundingClientRect().left;
  drag = { start, now: start, moved: false };
  if (event.pointerType === "mouse") canvas.setPointerCapture(event.pointerId);
};
canvas.onpointermove = event => {
  if (drag) {
    drag.now = event.clientX - canvas.getBoundingClientRect().left;
    drag.moved ||= Math.abs(drag.now - drag.start) > 5;
    if (drag.moved) draw();
  }
  point(event);
};
canvas.onpointerup = () => {
  const { start, now, moved } = drag ?? {};
  drag = null;
  if (moved) zoom(timeAt(Math.max(Math.min(start, now), gutter)), timeAt(Math.max(start, now)));
};
canvas.onpointercancel = () => { drag = null; draw(); };
canvas.onpointerleave = () => { tip.hidden = true; pointed = null; draw(); };
canvas.ondblclick = event => scaled(4, timeAt(event.clientX - canvas.getBoundingClientRect().left));
canvas.addEventListener("wheel", event => {
  const around = timeAt(event.clientX - canvas.getBoundingClientRect().left);
  const sideways = event.shiftKey ? event.deltaY : event.deltaX;
  if (event.ctrlKey || event.metaKey) scaled(2 ** (event.deltaY / 200), around);
  else if (sideways) {
    const by = sideways / width * (view.to - view.from);
    zoom(view.from + by, view.to + by);
  } else return;
  event.preventDefault();
}, { passive: false });

const copy = $("copy");
if (copy && navigator.clipboard) {
  copy.hidden = false;
  copy.onclick = async () => {
    await navigator.clipboard.writeText($("repeat").textContent);
    copy.textContent = "Copied";
  };
}
new ResizeObserver(draw).observe(canvas);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
// Paper is white, also if the screen is dark.
matchMedia("print").addEventListener("change", paint);
arrange();
list();
