//! Fits a table with many columns to a terminal.

use console::measure_text_width;

use super::table::table;

/// The width of a narrow table, in terminal cells.
const WIDTH_MAX: usize = 100;

/// An optional column is shortened to this width, so that one long value does not displace the other columns.
const OPTIONAL_WIDTH_MAX: usize = 26;

/// The spaces between two columns.
const GAP: usize = 2;

/// The form of a table with many columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// The main columns, for a terminal.
    Narrow,
    /// All columns, for a terminal.
    Wide,
    /// All columns, with the values that scripts match.
    Piped,
}

/// The headings of a narrow table.
pub struct NarrowColumns {
    /// Columns that are always shown. The widest is shortened until they fit.
    pub required: &'static [&'static str],
    /// Columns that are shown if they fit and hold more than `-` and `0`, the most important first.
    pub optional: &'static [&'static str],
}

impl Layout {
    /// Formats rows as [`table`] does. A narrow table keeps the order of the columns.
    pub fn table(self, headings: &[&str], rows: &[Vec<String>], narrow: &NarrowColumns) -> String {
        if self != Self::Narrow {
            return table(headings, rows);
        }
        let columns = narrow.choose(headings, rows);
        let cells = |row: &Vec<String>| columns.iter().map(|&(index, width)| shorten(&row[index], width)).collect();
        let headings: Vec<_> = columns.iter().map(|&(index, _)| headings[index]).collect();
        table(&headings, &rows.iter().map(cells).collect::<Vec<_>>())
    }
}

impl NarrowColumns {
    /// The index and width of each column to show.
    fn choose(&self, headings: &[&str], rows: &[Vec<String>]) -> Vec<(usize, usize)> {
        let measure = |name: &&str| {
            let index = headings.iter().position(|heading| heading.trim_start_matches('>') == *name);
            let index = index.expect("a narrow column is a column of the table");
            (index, rows.iter().map(|row| measure_text_width(&row[index])).fold(name.len(), usize::max))
        };
        let total = |columns: &[(usize, usize)]| columns.iter().map(|(_, width)| width + GAP).sum::<usize>() - GAP;
        let mut columns: Vec<_> = self.required.iter().map(measure).collect();
        while total(&columns) > WIDTH_MAX
            && let Some(widest) = columns.iter_mut().map(|(_, width)| width).max()
        {
            *widest -= 1;
        }
        for (index, width) in self.optional.iter().map(measure) {
            let width = width.min(OPTIONAL_WIDTH_MAX);
            let has_values = rows.iter().any(|row| !matches!(row[index].as_str(), "-" | "0"));
            if has_values && total(&columns) + GAP + width <= WIDTH_MAX {
                columns.push((index, width));
            }
        }
        columns.sort_unstable();
        columns
    }
}

/// Cuts out the middle of a text, because the names of replicas and the tags of images differ at the end.
fn shorten(text: &str, width: usize) -> String {
    let (mut kept, mut short) = (text.chars().collect::<Vec<_>>(), text.to_owned());
    while measure_text_width(&short) > width && !kept.is_empty() {
        kept.remove(kept.len() / 2);
        let (head, tail) = kept.split_at(kept.len().div_ceil(2));
        short = head.iter().chain(&['…']).chain(tail).collect();
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_keeps_both_ends() {
        assert_eq!([8, 7, 6, 5].map(|width| shorten("abcdefgh", width)), ["abcdefgh", "abc…fgh", "abc…gh", "ab…gh"]);
        assert_eq!(shorten("東京大阪", 6), "東…阪");
    }
}
