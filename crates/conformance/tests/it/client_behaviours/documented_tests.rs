//! Checks that every test named in docs/internals/testing/evidence.md exists.

use std::path::Path;

use anyhow::{Context, Result, ensure};

/// Each table's page, header row and minimum number of rows.
const TABLES: [(&str, &str, usize); 2] = [
    (include_str!("../../../../../docs/internals/testing/evidence.md"), "| behaviour | test |", 32),
    (include_str!("../../../../../docs/internals/testing/evidence.md"), "| guarantee | test |", 15),
];
const NOT_OFFERED: &str = "not offered yet";

#[test]
fn every_documented_test_exists() -> Result<()> {
    for (page, heading, min_rows) in TABLES {
        let (_, table) = page.split_once(heading).context(heading)?;
        let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
        let rows: Vec<&str> = rows.collect();
        ensure!(min_rows <= rows.len(), "{heading} has {} rows", rows.len());
        for row in rows {
            // Take the last cell. The row ends with `|`, so skip the empty string that follows it.
            let cell = row.rsplit('|').nth(1).context("columns")?.trim();
            let names: Vec<&str> = cell.split('`').skip(1).step_by(2).collect();
            ensure!(!names.is_empty() || cell.starts_with(NOT_OFFERED), "{row}");
            for name in names {
                let (file, test) = name.rsplit_once("::").with_context(|| row.to_string())?;
                let source = read_test_module_source(file).with_context(|| row.to_string())?;
                ensure!(
                    source.contains(&format!("fn {test}()")),
                    "{file} has no test {test}: {row}"
                );
            }
        }
    }
    Ok(())
}

/// Returns the source of a test module. A module path such as `groups` or `client_behaviours::records` is looked up in
/// this crate's tests, then in the server crate's.
fn read_test_module_source(file: &str) -> Result<String> {
    let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = file.replace("::", "/");
    let candidates = ["tests/it", "../server/tests"].map(|tests| crate_dir.join(tests).join(&path));
    let files =
        candidates.iter().flat_map(|path| [path.with_extension("rs"), path.join("main.rs")]);
    let found = files.clone().find(|path| path.exists());
    let found = found.with_context(|| format!("none of {:?} exists", files.collect::<Vec<_>>()))?;
    std::fs::read_to_string(&found).with_context(|| found.display().to_string())
}
