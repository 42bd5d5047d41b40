//! Keeps a spreadsheet from taking a cell for a formula, a number or a date.
//!
//! Quotes do not help, because spreadsheets convert quoted cells, too. An apostrophe in front does.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use dunlin_protocol::forms::is_unprintable;

/// The mark in front of a cell that would be converted.
pub(crate) const MARK: char = '\'';
/// Maximum length of a cell's text in bytes. Excel cuts cells at 32,767 characters.
pub(crate) const MAX_CELL_LEN: usize = 32_000;

/// How the names of months begin in the languages of western Europe.
const MONTHS: &str = "jan jän ene gen feb fev fév mar mär mrz mrt apr avr abr may mai mag mei jun \
                      jui giu jul lug aug aoû ago sep set oct okt ott out nov dec déc dez dic";
/// The same for other languages in the Latin script.
const MONTH_STEMS: &str = "\
    agustus aralık ağu ápr břez čer czerw desember duben ekim eloku eyl grud haziran heinä \
    helmi huhti ianu iuli iuni joulu júl jún kasım kesä kolov květ kwie leden lipan lipc \
    lipie lipn listop lokak lute luty maal maart maja máj már nisan noie ocak ožu paź prosin \
    říj ruj sierp siječ srp studeno stycz svib syys szept şub tammi temmuz tháng touko \
    travan travn únor velj wrz zář";
/// Months that count only as whole words, because other words begin with them.
const SHORT_MONTHS: &str = "\
    agu ara cze des dub eki elo gru haz ian iul iun kas kol kwi led lip lis loka lut maj nis \
    oca pro sie sij stu studeni sty svi tem tra";
const ROMAN_MONTHS: &str = "i ii iii iv v vi vii viii ix x xi xii";
const CURRENCIES: &str = "chf eur usd gbp fr kr r rs ft kč kn lei rm rp tl zł";
const BOOLEANS: &str = "\
    true false wahr falsch vrai faux verdadero verdadeiro vero falso waar onwaar adevărat \
    fals benar salah doğru yanlış tosi epätosi sand sann sant usann falsk falskt prawda \
    fałsz igaz hamis pravda nepravda točno netočno đúng sai σωστό λάθος истина ложь істина \
    брехня صح خطأ सही गलत จริง เท็จ 真 假 참 거짓";

/// The words of all these lists.
static KNOWN: LazyLock<BTreeMap<&str, Word>> = LazyLock::new(|| {
    let lists = [
        (MONTHS, Word::MonthStem),
        (MONTH_STEMS, Word::MonthStem),
        (SHORT_MONTHS, Word::Month),
        (ROMAN_MONTHS, Word::Roman),
        (CURRENCIES, Word::Currency),
        (BOOLEANS, Word::Boolean),
    ];
    lists
        .into_iter()
        .flat_map(|(list, kind)| list.split(' ').map(move |word| (word, kind)))
        .collect()
});

#[derive(Clone, Copy, PartialEq)]
enum Word {
    MonthStem,
    Month,
    Roman,
    Currency,
    Boolean,
}

/// Returns the bytes as text, unless spreadsheets or other line ends would change them.
pub(crate) fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_fragile = |c: char| match c {
        ' '..='~' | '\n' | '\t' => false,
        _ => c == '\u{feff}' || is_unprintable(c),
    };
    let text = str::from_utf8(bytes).ok()?;
    (!text.contains(is_fragile)).then_some(text)
}

/// Returns whether a cell needs the [`MARK`]. In doubt it does.
pub(crate) fn needs_mark(text: &str) -> bool {
    /// Longer text that begins with a letter is no date.
    const LONGEST_DATE: usize = 64;
    match text.chars().next() {
        // An array formula.
        Some('{') => return text.starts_with("{="),
        None | Some('[' | '/' | '_') => return false,
        Some(first) if !first.is_alphabetic() => return true,
        Some(_) => {}
    }
    // Spreadsheets skip any amount of padding.
    if text
        .chars()
        .filter(|c| !c.is_whitespace())
        .nth(LONGEST_DATE)
        .is_some()
    {
        return false;
    }
    let lower = text.trim_end().to_lowercase();
    let Some(digit) = lower.find(char::is_numeric) else {
        return KNOWN.get(lower.as_str()) == Some(&Word::Boolean);
    };
    let head = &lower[..digit];
    let mut words = lower.split(|c: char| !c.is_alphabetic());
    let word = words.next().unwrap_or_default();
    let known = KNOWN.get(word);
    if word.ends_with("day") || known == Some(&Word::Currency) || is_month(word) {
        return true;
    }
    // No date or amount looks like `user:1`.
    if head.contains([':', '_']) {
        return false;
    }
    let numbers = lower
        .split(|c: char| !c.is_numeric())
        .filter(|it| !it.is_empty())
        .count();
    // The lists have no months and currencies in other scripts than Latin.
    let is_other_script = head.starts_with(|c| c >= '\u{370}');
    let is_amount = head.trim_end().ends_with('$') || head.trim_end_matches([' ', '.']) == "s/";
    // `v1` and `x1` are far more often names.
    let is_roman = known == Some(&Word::Roman) && (head != word || !text.starts_with(word));
    // Any word before a date may be a weekday.
    let is_after_weekday =
        head.ends_with([' ', '\u{a0}', ',', '.']) && (numbers > 1 || words.any(is_month));
    let is_japanese_era = numbers >= 3 && ["m", "t", "s", "h"].contains(&head);
    is_other_script || is_amount || is_roman || is_after_weekday || is_japanese_era
}

fn is_month(word: &str) -> bool {
    let stems = word.char_indices().skip(3).take(6);
    matches!(KNOWN.get(word), Some(Word::Month | Word::MonthStem))
        || stems
            .map(|(end, _)| KNOWN.get(&word[..end]))
            .any(|it| it == Some(&Word::MonthStem))
}

/// Returns whether a text is a long number as spreadsheets round it, such as `1.23457E+11`.
pub(crate) fn is_rounded(text: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let parts = || {
        let (digits, exponent) = text.split_once("E+")?;
        let (whole, fraction) = digits.split_once(['.', ',']).unwrap_or((digits, "0"));
        Some(
            whole.len() == 1
                && exponent.len() == 2
                && [whole, fraction, exponent].into_iter().all(is_digits),
        )
    };
    text.len() < 24 && parts().unwrap_or(false)
}
