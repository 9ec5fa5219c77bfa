//! Parses offset files: `topic,partition,offset`, with a leading group column if the file covers several groups.
//! Accepts the output of `kafka-consumer-groups --export`, even after an editor or spreadsheet has reformatted it.
//!
//! Each of `SEPARATORS` is tried until one splits the line into a valid row. A header line defines the column order, so
//! tables printed by tools can be read too. Ambiguous lines are errors, reported with their line number.

use std::collections::BTreeMap;

use ottla_types::{Offset, PartitionIndex};

use crate::text_file::LineError;

/// One partition's offset in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OffsetRow {
    /// Line number, starting at 1.
    pub line: usize,
    /// The group, if the file has a group column.
    pub group: Option<String>,
    pub topic: String,
    pub partition: PartitionIndex,
    pub offset: Offset,
}

/// Offsets by partition, each with its line number.
pub(crate) type Offsets = BTreeMap<(String, PartitionIndex), (Offset, usize)>;

/// Parses the rows of an offset file, skipping headers, comments and blank lines.
///
/// # Errors
/// Fails at the first invalid line, or if the file contains no offsets.
pub(crate) fn parse_rows(text: &str) -> Result<Vec<OffsetRow>, LineError> {
    let lines: Vec<(usize, &str)> =
        (1..).zip(text.lines()).filter(|(_, line)| !is_blank_line(line)).collect();
    let first_header = lines.iter().find(|(_, line)| Columns::from_header(line).is_some());
    let first_header_number = first_header.map(|(number, _)| *number);

    let mut columns: Option<Columns> = None;
    let mut rows: Vec<OffsetRow> = Vec::new();
    for (number, line) in lines {
        if let Some(header) = Columns::from_header(line) {
            columns = Some(header);
            continue;
        }

        let read = match &columns {
            Some(columns) => columns.parse_row(number, line),
            None => parse_headerless_row(number, line),
        };
        let is_above_header = first_header_number.is_some_and(|header| number < header);
        let row = match read {
            Ok(None) => continue,
            // Two kinds of comment: one that parses as a row (no topic name starts with `#`), and one that does not.
            Ok(Some(row)) if row.topic.starts_with('#') => continue,
            Err(_) if line.trim_start().starts_with('#') => continue,
            // A title line.
            Err(_) if is_above_header && has_single_cell(line) => continue,
            Ok(Some(row)) => row,
            Err(error) => return Err(error),
        };

        if let Some(first) = rows.first()
            && first.group.is_some() != row.group.is_some()
        {
            let (found, expected) = if row.group.is_some() { (4, 3) } else { (3, 4) };
            let message = format!("found {found} columns, but previous lines have {expected}");
            return Err(LineError::new(number, message));
        }
        rows.push(row);
    }

    if rows.is_empty() {
        return Err(LineError::new(1, "the file has no offsets"));
    }
    Ok(rows)
}

fn has_single_cell(line: &str) -> bool {
    [',', ';', '\t']
        .iter()
        .all(|separator| split_cells(line, *separator).is_ok_and(|cells| cells.len() == 1))
}

/// Whether a line has no content. Spreadsheets write empty rows as bare separators, and may begin the file with `sep=`.
fn is_blank_line(line: &str) -> bool {
    let is_sep_directive =
        line.trim().strip_prefix("sep=").is_some_and(|separator| separator.chars().count() < 2);
    is_sep_directive || line.chars().all(|ch| ch.is_whitespace() || ",;\"".contains(ch))
}

/// Collects the offsets by group; rows without a group belong to `only`. If a partition is repeated with a different
/// offset, the last one wins and a warning is returned.
///
/// # Errors
/// Fails if a row has no group and `only` is `None`.
pub(crate) fn offsets_by_group(
    rows: Vec<OffsetRow>,
    only: Option<&str>,
) -> Result<(BTreeMap<String, Offsets>, Vec<LineError>), LineError> {
    let mut groups: BTreeMap<String, Offsets> = BTreeMap::new();
    let mut duplicates = Vec::new();
    for row in rows {
        let Some(group) = row.group.as_deref().or(only) else {
            let message = "no group column; add one, or specify exactly one --group";
            return Err(LineError::new(row.line, message));
        };
        let offsets = groups.entry(group.to_owned()).or_default();
        let name = format!("{}-{}", row.topic, row.partition);
        let previous = offsets.insert((row.topic, row.partition), (row.offset, row.line));
        if let Some((offset, line)) = previous.filter(|(offset, _)| *offset != row.offset) {
            let message =
                format!("{name}: offset {} overrides {offset} from line {line}", row.offset);
            duplicates.push(LineError::new(row.line, message));
        }
    }
    Ok((groups, duplicates))
}

/// Candidate separators, in the order tried; a space matches any run of whitespace.
const SEPARATORS: [char; 5] = [',', ';', '\t', ':', ' '];

/// Parses a row of a file that has no header.
fn parse_headerless_row(number: usize, line: &str) -> Result<Option<OffsetRow>, LineError> {
    let mut first_error = None;
    for separator in SEPARATORS {
        let cells =
            split_cells(line, separator).map_err(|message| LineError::new(number, message))?;
        let columns = match cells.len() {
            width @ 3 => {
                Columns { separator, width, group: None, topic: 0, partition: 1, offset: 2 }
            }
            width @ 4 => {
                Columns { separator, width, group: Some(0), topic: 1, partition: 2, offset: 3 }
            }
            _ => continue,
        };
        match columns.parse_cells(number, &cells) {
            Ok(row) => return Ok(Some(row)),
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    Err(first_error.unwrap_or_else(|| {
        let excerpt: String = line.trim().chars().take(MAX_EXCERPT_CHARS).collect();
        LineError::new(number, format!("expected topic,partition,offset but found {excerpt:?}"))
    }))
}

/// The layout of a row: its separator, and the index of each column.
#[derive(Clone, Copy, Debug)]
struct Columns {
    separator: char,
    width: usize,
    group: Option<usize>,
    topic: usize,
    partition: usize,
    offset: usize,
}

impl Columns {
    /// Parses a header line; `None` if the line is not a header.
    fn from_header(line: &str) -> Option<Self> {
        SEPARATORS.into_iter().find_map(|separator| {
            let names: Vec<String> = split_cells(line, separator)
                .ok()?
                .iter()
                .map(|cell| cell.to_lowercase().replace(['_', ' '], "-"))
                .collect();
            let at = |candidate: &[&str]| {
                candidate
                    .iter()
                    .find_map(|candidate| names.iter().position(|name| name == candidate))
            };
            Some(Self {
                separator,
                width: names.len(),
                group: at(&["group", "group-id", "consumer-group"]),
                topic: at(&["topic"])?,
                partition: at(&["partition"])?,
                offset: at(&OFFSET_HEADERS)?,
            })
        })
    }

    fn parse_row(&self, number: usize, line: &str) -> Result<Option<OffsetRow>, LineError> {
        let cells =
            split_cells(line, self.separator).map_err(|message| LineError::new(number, message))?;

        // Tables show a dash where a group has no offset.
        if cells.get(self.offset).is_some_and(|cell| cell == "-") {
            return Ok(None);
        }

        // Detect an offset such as `1,000` that was split into two cells at its thousands separator. Skip this check
        // for a tool's space-separated table, where extra cells come from spaces in a later column, such as the client
        // ID.
        let is_table = self.separator == ' ' && self.offset + 1 < self.width;
        let is_digit_group = |cell: &String| cell.len() == 3 && cell.parse::<u16>().is_ok();
        if self.width < cells.len()
            && !is_table
            && cells.get(self.offset + 1).is_some_and(is_digit_group)
        {
            let found = cells.len();
            let expected = self.width;
            let message = format!(
                "found {found} columns, but the header has {expected}; remove any thousands separators"
            );
            return Err(LineError::new(number, message));
        }

        self.parse_cells(number, &cells).map(Some)
    }

    fn parse_cells(&self, line: usize, cells: &[String]) -> Result<OffsetRow, LineError> {
        let cell = |at: usize, column: &str| {
            let cell = cells.get(at).map(String::as_str).filter(|cell| !cell.is_empty());
            cell.ok_or_else(|| LineError::new(line, format!("missing {column}")))
        };
        let number =
            |at: usize, column: &str, max: i64| parse_number(line, column, cell(at, column)?, max);

        let topic = cell(self.topic, "topic")?.to_owned();
        let partition = number(self.partition, "partition", i64::from(i32::MAX))?;
        let offset = number(self.offset, "offset", i64::MAX)?;
        let group = self.group.and_then(|at| cells.get(at)).filter(|group| !group.is_empty());
        Ok(OffsetRow {
            line,
            group: group.cloned(),
            topic,
            partition: PartitionIndex(u32::try_from(partition).unwrap_or_default()),
            offset: Offset(u64::try_from(offset).unwrap_or_default()),
        })
    }
}

/// Parses a cell as a number from 0 to `max`.
fn parse_number(line: usize, column: &str, text: &str, max: i64) -> Result<i64, LineError> {
    // Spreadsheets and data tools may write whole numbers with a decimal point.
    let digits = text.strip_suffix(".0").unwrap_or(text);
    if let Ok(number) = digits.parse::<i64>()
        && (0..=max).contains(&number)
    {
        return Ok(number);
    }

    let is_rounded = text.contains(['E', 'e']) && text.parse::<f64>().is_ok();
    let hint = if is_rounded { "; a spreadsheet has rounded it" } else { "" };
    Err(LineError::new(line, format!("the {column} {text:?} is not a non-negative number{hint}")))
}

/// Header names of the offset column, as used in files and in the output of `--reset-offsets`, `--describe` and
/// `ottla group`.
const OFFSET_HEADERS: [&str; 6] =
    ["offset", "new-offset", "current-offset", "committed-offset", "committed", "to"];

/// Maximum number of characters of an invalid line quoted in an error.
const MAX_EXCERPT_CHARS: usize = 80;

/// Splits a line into trimmed cells, dropping trailing empty ones.
fn split_cells(line: &str, separator: char) -> Result<Vec<String>, &'static str> {
    if separator == ' ' {
        return Ok(line.split_whitespace().map(str::to_owned).collect());
    }

    let mut found = Vec::new();
    let mut rest = line;
    loop {
        let (cell, after) = match rest.trim_start_matches([' ', '\u{a0}']).strip_prefix('"') {
            Some(quoted) => {
                let (cell, after) = unquote(quoted)?;
                let (more, after) = split_first_cell(after, separator);
                (cell + more.trim(), after)
            }
            None => {
                let (cell, after) = split_first_cell(rest, separator);
                (cell.trim().to_owned(), after)
            }
        };

        found.push(cell);
        match after {
            Some(after) => rest = after,
            None => break,
        }
    }

    while found.len() > 1 && found.last().is_some_and(String::is_empty) {
        found.pop();
    }

    // A spreadsheet that did not split the line into cells quotes the entire line.
    match &found[..] {
        [whole] if line.contains('"') && whole.contains(separator) => split_cells(whole, separator),
        _ => Ok(found),
    }
}

fn split_first_cell(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(cell, rest)| (cell, Some(rest)))
}

/// Returns the text up to the closing quote, with doubled quotes unescaped, and the rest of the line.
fn unquote(text: &str) -> Result<(String, &str), &'static str> {
    let mut cell = String::new();
    let mut rest = text;
    loop {
        let (part, after) = rest.split_once('"').ok_or("unterminated quote")?;
        cell.push_str(part);
        match after.strip_prefix('"') {
            Some(more) => {
                cell.push('"');
                rest = more;
            }
            None => return Ok((cell, after)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summarize(text: &str) -> String {
        let row = |row: &OffsetRow| {
            let group = row.group.as_ref().map(|group| format!("{group}/")).unwrap_or_default();
            format!("{group}{}-{}={}", row.topic, row.partition, row.offset)
        };
        match parse_rows(text) {
            Ok(rows) => rows.iter().map(row).collect::<Vec<_>>().join(" "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn accepts_tool_and_spreadsheet_formats() {
        let two = "orders-0=2 orders-1=3";
        for text in [
            "orders,0,2\norders,1,3\n\n",
            "\n\norders,0,2,\n  \n,,,\norders,1,3,,",
            " orders , 0 , 2 \n\"orders\",\"1\",\"3\"",
            "\"orders,0,2\"\n\"\"\"orders\"\",1,3\"",
            "sep=;\norders;0;2\norders;1;3;;;",
            "orders\t0\t2\norders\t1\t3",
            "orders:0:2\norders:1:3",
            "orders 0 2\norders   1 3",
            "topic,partition,offset\norders,0,2.0\norders,1,3,2024-01-01",
            "Saved on Monday;;\n\nOffset;Partition;Topic\n2;0;orders\n3;1;orders",
            "# by hand\norders,0,2\n#orders,0,1\norders,1,3",
        ] {
            assert_eq!(summarize(text), two, "{text}");
        }
        let grouped = "a b/orders-0=2 c/orders-1=3";
        for text in [
            "a b,orders,0,2\nc,orders,1,3\n",
            "a b;orders;0;2\nc;orders;1;3\n",
            "GROUP,TOPIC,PARTITION,NEW-OFFSET\n\"a b\",orders,0,2\nc,orders,1,3",
        ] {
            assert_eq!(summarize(text), grouped, "{text}");
        }
        assert_eq!(summarize("\"a,\"\"b\"\"\",t,0,1"), "a,\"b\"/t-0=1");
        assert_eq!(summarize("a;b,t,0,1"), "a;b/t-0=1");
        // The output of --reset-offsets and --describe.
        assert_eq!(
            summarize(
                "\nGROUP           TOPIC           PARTITION  NEW-OFFSET     \n\
                 g               t               0          7"
            ),
            "g/t-0=7"
        );
        assert_eq!(
            summarize(
                "GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID\n\
                 g     t     0         7              9              2   my client\n\
                 g     t     1         -              9              -   -"
            ),
            "g/t-0=7"
        );
    }

    #[test]
    fn errors_report_line_number() {
        let split_offset =
            "line 2: found 4 columns, but the header has 3; remove any thousands separators";
        for (text, expected) in [
            ("", "line 1: the file has no offsets"),
            ("\n  \n", "line 1: the file has no offsets"),
            ("t,0,1\n\nt,0", "line 3: expected topic,partition,offset but found \"t,0\""),
            ("t,0,1\nt,x,1", "line 2: the partition \"x\" is not a non-negative number"),
            ("t,0,-1", "line 1: the offset \"-1\" is not a non-negative number"),
            ("t;0;1.234", "line 1: the offset \"1.234\" is not a non-negative number"),
            (
                "t,0,1.2E+12",
                "line 1: the offset \"1.2E+12\" is not a non-negative number; a spreadsheet has rounded it",
            ),
            ("t,0,1\n\"t,1,1", "line 2: unterminated quote"),
            ("topic,partition,offset\nt,0,", "line 2: missing offset"),
            ("topic,partition,offset\nt,0,1,234", split_offset),
            ("topic partition offset\nt 0 1 234", split_offset),
            ("t,0,1\nt,1,2,3", "line 2: found 4 columns, but previous lines have 3"),
        ] {
            assert_eq!(summarize(text), expected, "{text}");
        }
    }

    #[test]
    fn by_group_keeps_last_duplicate_and_requires_group() {
        let (plans, duplicates) =
            offsets_by_group(parse_rows("t,0,1\nt,0,2\nt,0,2").unwrap(), Some("g")).unwrap();
        assert_eq!(plans["g"][&("t".to_owned(), PartitionIndex(0))], (Offset(2), 3));
        assert_eq!(duplicates[0].to_string(), "line 2: t-0: offset 2 overrides 1 from line 1");
        assert_eq!(duplicates.len(), 1);
        assert_eq!(offsets_by_group(parse_rows("\nt,0,1").unwrap(), None).unwrap_err().line, 2);
    }
}
