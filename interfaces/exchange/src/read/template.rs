//! [`KeyTemplate`]: builds a key from the columns of a row.

use std::mem::take;
use std::str::FromStr;

use dunlin_protocol::forms::trim;
use dunlin_protocol::{Cell, Key};

use super::excerpt;

/// A pattern for keys, such as `user:{org}:{id}`. `{{` and `}}` are literal braces.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyTemplate {
    /// The column of each placeholder. There is at least one.
    pub(super) columns: Vec<String>,
    /// The text before each placeholder, and after the last one.
    literals: Vec<String>,
    /// How many of the first placeholders are in the name of a map or set.
    in_name: usize,
}

/// Why a text is not a [`KeyTemplate`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TemplateError {
    /// A brace has no partner.
    #[error("has an unmatched brace. Write `{{{{` or `}}}}` for a literal one")]
    UnmatchedBrace,
    /// A placeholder is empty.
    #[error("has an empty placeholder. Name a column, as in `{{id}}` or `{{column 1}}`")]
    EmptyPlaceholder,
    /// There is no placeholder.
    #[error("names no column, so all rows would get the same key. Write it like 'user:{{id}}'")]
    Constant,
}

impl KeyTemplate {
    /// Returns the template whose keys are the cells of one column.
    pub(super) fn of_column(name: &str) -> Self {
        Self {
            columns: vec![name.to_owned()],
            literals: vec![String::new(); 2],
            in_name: 0,
        }
    }

    /// Escapes the cells in `NAME`, if the template has the form `NAME/TYPE/FIELD`.
    pub(super) fn escape_names(&mut self) {
        if self.literals.concat().matches('/').count() >= 2 {
            let before = self.literals.iter().take_while(|it| !it.contains('/'));
            self.in_name = before.count();
        }
    }

    /// Appends the cell of a placeholder to a key.
    fn append(&self, at: usize, cell: &Key, key: &mut Vec<u8>) {
        if at < self.in_name {
            Cell::escape(cell.as_bytes(), key);
        } else {
            key.extend_from_slice(cell.as_bytes());
        }
    }

    /// Returns whether the keys are the unchanged cells of one column.
    pub(super) fn is_plain(&self) -> bool {
        self.literals == ["", ""]
    }

    /// Returns the key for the cells of the placeholders.
    pub(super) fn fill(&self, cells: &[Key]) -> Result<Key, String> {
        let mut key = self.literals[0].as_bytes().to_vec();
        for (at, (cell, literal)) in cells.iter().zip(&self.literals[1..]).enumerate() {
            self.append(at, cell, &mut key);
            key.extend_from_slice(literal.as_bytes());
        }
        Key::new(key).map_err(|error| error.to_string())
    }

    /// Returns a warning if other cells could give the same key, as `a:b`, `c` and `a`, `b:c` do.
    pub(super) fn ambiguity(&self, cells: &[Key]) -> Option<String> {
        let separators = &self.literals[1..self.columns.len()];
        let why =
            cells
                .iter()
                .zip(separators)
                .enumerate()
                .find_map(|(at, (cell, separator))| {
                    let mut text = Vec::new();
                    self.append(at, cell, &mut text);
                    let cell = String::from_utf8_lossy(&text);
                    match separator.as_str() {
                        "" => Some("the template has no separator between two columns".to_owned()),
                        _ => (cell.contains(separator)).then(|| {
                            format!("{} contains the separator `{separator}`", excerpt(&cell))
                        }),
                    }
                })?;
        Some(format!("{why}, so different rows may get the same key"))
    }
}

impl FromStr for KeyTemplate {
    type Err = TemplateError;

    fn from_str(mut rest: &str) -> Result<Self, TemplateError> {
        let (mut columns, mut literals, mut literal) = (Vec::new(), Vec::new(), String::new());
        while let Some(at) = rest.find(['{', '}']) {
            literal.push_str(&rest[..at]);
            let (brace, after) = rest[at..].split_at(1);
            if let Some(after) = after.strip_prefix(brace) {
                literal.push_str(brace);
                rest = after;
                continue;
            }
            let (name, after) = (after.split_once('}'))
                .filter(|(name, _)| brace == "{" && !name.contains('{'))
                .ok_or(TemplateError::UnmatchedBrace)?;
            if trim(name).is_empty() {
                return Err(TemplateError::EmptyPlaceholder);
            }
            literals.push(take(&mut literal));
            columns.push(trim(name).to_owned());
            rest = after;
        }
        literals.push(literal + rest);
        if columns.is_empty() {
            Err(TemplateError::Constant)
        } else {
            Ok(Self {
                columns,
                literals,
                in_name: 0,
            })
        }
    }
}
