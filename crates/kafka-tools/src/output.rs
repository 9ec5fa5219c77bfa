//! Plain output to stdout and stderr, without the formatting of `ottla`'s own commands.

use std::io::Write;

/// Prints a line on stdout. A closed pipe is not an error.
pub(crate) fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}");
    let _ = out.flush();
}

/// Writes bytes to stdout; returns false if stdout is closed.
pub(crate) fn print_bytes(bytes: &[u8]) -> bool {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).is_ok()
}

pub(crate) fn print_error(line: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{line}");
}

/// Capitalizes the first letter and lowercases the rest, as Kafka's tools print group types.
pub(crate) fn capitalized(word: &str) -> String {
    let (first, rest) = word.split_at_checked(1).unwrap_or((word, ""));
    format!("{}{}", first.to_uppercase(), rest.to_lowercase())
}

/// Prints a table in which each cell is padded to the column width and followed by a tab.
pub(crate) fn print_tabbed<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) {
    let rows: Vec<_> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let mut widths = [0; N];
    for row in &rows {
        widths
            .iter_mut()
            .zip(row)
            .for_each(|(width, cell)| *width = cell.chars().count().max(*width));
    }
    for row in rows {
        print_line(
            &row.iter()
                .zip(widths)
                .map(|(cell, width)| format!("{cell:<width$}\t"))
                .collect::<String>(),
        );
    }
}

/// Prints a client's counters in the format of `--print-metrics`.
pub(crate) fn print_metrics(group: &str, client_id: &str, metrics: &[(&str, u64)]) {
    let full_name = |name| format!("{group}:{name}:{{client-id={client_id}}}");
    let width = metrics.iter().map(|(name, _)| full_name(name).len()).max().unwrap_or_default();
    print_line(&format!("\n{:<width$}   Value", "Metric Name"));
    metrics.iter().for_each(|(name, value)| {
        print_line(&format!("{:<width$} : {value}.000", full_name(name)))
    });
}
