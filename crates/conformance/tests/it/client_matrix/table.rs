//! Tables in docs/reference/compatibility.md that tests generate, with one row per library.

use std::path::Path;

use anyhow::{Context, Result, ensure};

/// One table on the page.
#[derive(Debug)]
pub(crate) struct Table<'a> {
    /// The header of the first column, which is unique among the page's tables.
    pub(crate) first_column: &'a str,
    /// The headers of the other columns.
    pub(crate) columns: &'a [&'a str],
}

impl Table<'_> {
    /// Compares a library's row with the results; `UPDATE_EXPECT=1` writes the row.
    pub(crate) fn check(&self, library: &str, cells: &[String]) -> Result<()> {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/compatibility.md");

        // Other tests may be rewriting their rows.
        let lock = std::fs::File::open(&path)?;
        lock.lock()?;

        let page = std::fs::read_to_string(&path).context("docs/reference/compatibility.md")?;
        let row = format!("| {library} | {} |", cells.join(" | "));
        let updated = self.with_row(&page, library, &row)?;
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            return Ok(std::fs::write(&path, updated)?);
        }
        ensure!(
            page == updated,
            "docs/reference/compatibility.md is out of date (run with UPDATE_EXPECT=1 to rewrite it)\nactual row: {row}"
        );
        Ok(())
    }

    /// Returns the page with the library's row replaced, or inserted in alphabetical order.
    fn with_row(&self, page: &str, library: &str, row: &str) -> Result<String> {
        let row_prefix = |name: &str| format!("| {name} |");
        let mut lines: Vec<&str> = page.lines().collect();
        let top = lines.iter().position(|line| line.starts_with(&row_prefix(self.first_column)));
        let top = top.with_context(|| format!("no table begins with {}", self.first_column))?;
        let end = lines.iter().skip(top).take_while(|line| line.starts_with('|')).count() + top;
        let old = lines.iter().take(end).skip(top + 2).copied();
        let mut rows: Vec<&str> =
            old.filter(|old| !old.starts_with(&row_prefix(library))).chain([row]).collect();
        rows.sort_by_key(|row| row.to_lowercase());
        let header = format!("| {} | {} |", self.first_column, self.columns.join(" | "));
        let rule = format!("|{}", "---|".repeat(self.columns.len() + 1));
        lines.splice(top..end, [header.as_str(), rule.as_str()].into_iter().chain(rows));
        Ok(lines.join("\n") + "\n")
    }
}

#[test]
fn row_is_written_to_the_matching_table() {
    let page = "| a | x |\n|---|---|\n| lib | 1 |\n\n| b | x |\n|---|---|\n| zoo | 1 |\n";
    let table = Table { first_column: "b", columns: &["x"] };
    let updated = table.with_row(page, "lib", "| lib | 2 |").unwrap();
    assert_eq!(updated, page.replace("| zoo | 1 |", "| lib | 2 |\n| zoo | 1 |"));
    assert_eq!(table.with_row(&updated, "lib", "| lib | 2 |").unwrap(), updated);
}
