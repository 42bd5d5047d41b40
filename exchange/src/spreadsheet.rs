//! Keeps a spreadsheet from taking a cell for a formula, a number or a date.
//!
//! Quotes do not help, because spreadsheets convert quoted cells, too. An apostrophe in front does.

use dunlin_protocol::forms::is_unprintable;

/// The mark in front of a cell that would be converted.
pub(crate) const MARK: char = '\'';
/// Maximum length of a cell's text in bytes. Excel cuts cells at 32,767 characters.
pub(crate) const MAX_CELL_LEN: usize = 32_000;

/// How the names of months begin in the languages of western Europe.
const MONTHS: &str = "jan jän ene gen feb fev fév mar mär mrz mrt apr avr abr may mai mag mei jun \
                      jui giu jul lug aug aoû ago sep set oct okt ott out nov dec déc dez dic";
const CURRENCIES: &str = "chf eur usd gbp fr kr r rs";
const BOOLEANS: &str =
    "true false wahr falsch vrai faux verdadero verdadeiro vero falso waar onwaar";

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
        None | Some('{' | '[' | '/' | '_') => return false,
        Some(first) if !first.is_alphabetic() => return true,
        Some(_) if text.len() > LONGEST_DATE => return false,
        Some(_) => {}
    }
    let end = text.find(|c: char| !c.is_alphabetic());
    let (word, rest) = text.split_at(end.unwrap_or(text.len()));
    let word = word.to_lowercase();
    let is_in = |list: &str| list.split(' ').any(|known| known == word);
    if rest.trim().is_empty() {
        return is_in(BOOLEANS);
    }
    rest.contains(|c: char| c.is_ascii_digit())
        && (word.ends_with("day")
            || is_in(CURRENCIES)
            || MONTHS.split(' ').any(|month| word.starts_with(month)))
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
