//! Tables that fit the terminal. Scripts get all columns, and one line for each row.

use std::sync::OnceLock;

use comfy_table::{CellAlignment, ColumnConstraint, Table, Width, presets};

/// The width of the terminal.
pub(crate) static COLUMNS: OnceLock<u16> = OnceLock::new();
/// A narrower last column is not wrapped.
const WRAPPED_MIN: u16 = 16;
const GAP: u16 = 2;

/// Aligns rows under a heading. A `>` before the name of a column marks numbers, and a `?` a detail, which is left out first.
pub(crate) fn table(heading: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    fitted(heading, &rows.into_iter().collect::<Vec<_>>(), COLUMNS.get().copied())
}

fn fitted(heading: &[&str], rows: &[Vec<String>], columns: Option<u16>) -> String {
    let mut shown = Vec::from_iter(0..heading.len());
    let mut table = build(heading, rows, &shown);
    if let Some(columns) = columns {
        let room = choose(heading, &table.column_max_content_widths(), columns, &mut shown);
        table = build(heading, rows, &shown);
        if let Some((room, last)) = room.zip(table.column_iter_mut().last()) {
            last.set_constraint(ColumnConstraint::Absolute(Width::Fixed(room + GAP)));
        }
    }
    let mut text: String = table.lines().map(|line| format!("{}\n", line.trim_end())).collect();
    let hidden = (0..heading.len()).filter(|it| !shown.contains(it)).map(|it| name(heading[it]));
    let hidden = Vec::from_iter(hidden.filter(|name| !name.is_empty()));
    match hidden[..] {
        [] => {}
        [_] | [_, _] | [_, _, _] => text += &format!("(add '| cat' for {})\n", hidden.join(", ")),
        _ => text += &format!("(add '| cat' for {} more columns)\n", hidden.len()),
    }
    text
}

/// Leaves out details, then wraps the last column, and only then leaves out others. All go from the right, and the first two
/// columns stay. Returns the width of the last one if it is wrapped.
fn choose(heading: &[&str], widths: &[u16], columns: u16, shown: &mut Vec<usize>) -> Option<u16> {
    while let Some((last, others)) = shown.split_last() {
        let taken = |room: u16, it: &usize| room.saturating_sub(widths[*it]).saturating_sub(GAP);
        let room = others.iter().fold(columns, taken);
        let detail = shown.iter().rposition(|it| heading[*it].starts_with('?'));
        match detail {
            _ if widths[*last] <= room => break,
            Some(detail) => shown.remove(detail),
            None if room >= WRAPPED_MIN => return Some(room),
            None if shown.len() <= 2 => break,
            None => shown.remove(shown.len() - 1),
        };
    }
    None
}

fn build(heading: &[&str], rows: &[Vec<String>], shown: &[usize]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(shown.iter().map(|it| name(heading[*it])));
    table.add_rows(rows.iter().map(|row| shown.iter().filter_map(|it| row.get(*it))));
    for (column, index) in table.column_iter_mut().zip(shown) {
        column.set_padding((0, GAP));
        if heading[*index].contains('>') {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

fn name(heading: &str) -> &str {
    heading.trim_start_matches(['?', '>'])
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn tables_fit_the_terminal() {
        let row = ["12:00", "admin/ann", "10.0.0.1", "create volume disk of 1 GiB"];
        let rows = [row.map(str::to_owned).to_vec()];
        let at = |columns| fitted(&["TIME", "USER", "?HOST", "CHANGE"], &rows, columns);
        assert_eq!(at(Some(55)), at(None));
        expect![[r#"
            TIME   USER       CHANGE
            12:00  admin/ann  create volume disk of 1 GiB
            (add '| cat' for HOST)

            TIME   USER       CHANGE
            12:00  admin/ann  create volume disk
                              of 1 GiB
            (add '| cat' for HOST)

            TIME   USER
            12:00  admin/ann
            (add '| cat' for HOST, CHANGE)
        "#]]
        .assert_eq(&[54, 37, 10].map(|columns| at(Some(columns))).join("\n"));
    }

    #[test]
    fn columns_are_as_wide_as_their_content() {
        let rows = [["a", "10", ""], ["long name", "5", "x"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        expect![[r#"
            NAME       SIZE  NOTE
            a            10
            long name     5  x
        "#]]
        .assert_eq(&table(&["NAME", "?>SIZE", "NOTE"], rows));
    }
}
