//! Parses offset files: `topic,partition,offset`, with a leading group column if the file covers several groups.
//! Accepts the output of `kafka-consumer-groups --export`, even after an editor or spreadsheet has reformatted it.
//!
//! The separator is the first candidate that splits the line into a valid row. A header line defines the column order,
//! so tables printed by tools can be read too. Ambiguous lines are reported as errors with a line number.

use std::collections::BTreeMap;

use ottla_types::{Offset, PartitionIndex};

use crate::text_file::LineError;

/// One partition's offset in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    /// Line number, starting at 1.
    pub line: usize,
    /// The group, if the file has a group column.
    pub group: Option<String>,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset.
    pub offset: Offset,
}

/// Offsets by partition, each with its line number.
pub type Offsets = BTreeMap<(String, PartitionIndex), (Offset, usize)>;

/// Parses a file's text.
///
/// # Errors
/// Fails at the first invalid line, or if the file contains no offsets.
pub(crate) fn rows(text: &str) -> Result<Vec<Row>, LineError> {
    let lines: Vec<(usize, &str)> =
        (1..).zip(text.lines()).filter(|(_, line)| !is_empty(line)).collect();
    let mut heads = lines.iter().filter(|(_, line)| Columns::named(line).is_some());
    let first_head = heads.next().map_or(0, |(number, _)| *number);
    let mut columns: Option<Columns> = None;
    let mut rows: Vec<Row> = Vec::new();
    for (number, line) in lines {
        if let Some(named) = Columns::named(line) {
            columns = Some(named);
            continue;
        }
        let read = match &columns {
            Some(columns) => columns.row(number, line),
            None => bare(number, line),
        };
        let wrong = match read {
            // A comment line: topic names cannot start with `#`.
            Ok(Some(row)) if row.topic.starts_with('#') => continue,
            Ok(row) => {
                if let Some(other) = row.iter().find(|row| {
                    rows.first().is_some_and(|first| first.group.is_some() != row.group.is_some())
                }) {
                    let (some, rest) = if other.group.is_some() { (4, 3) } else { (3, 4) };
                    let why = format!("found {some} columns, but previous lines have {rest}");
                    return Err(LineError::new(number, why));
                }
                rows.extend(row);
                continue;
            }
            Err(wrong) => wrong,
        };
        // Skip a single-cell title line above the header.
        let is_title = number < first_head
            && [',', ';', '\t'].iter().all(|sign| cells(line, *sign).is_ok_and(|it| it.len() == 1));
        if !is_title && !line.trim_start().starts_with('#') {
            return Err(wrong);
        }
    }
    if rows.is_empty() {
        return Err(LineError::new(1, "the file has no offsets"));
    }
    Ok(rows)
}

/// Whether a line has no content. Spreadsheets write empty rows as bare separators, and may begin the file with `sep=`.
fn is_empty(line: &str) -> bool {
    let named = line.trim().strip_prefix("sep=").is_some_and(|sign| sign.chars().count() < 2);
    named || line.chars().all(|letter| letter.is_whitespace() || ",;\"".contains(letter))
}

/// Collects the offsets by group; rows without a group belong to `only`. If a partition is repeated with a different
/// offset, the last one wins and a warning is returned.
///
/// # Errors
/// Fails if a row has no group and `only` is `None`.
pub(crate) fn by_group(
    rows: Vec<Row>,
    only: Option<&str>,
) -> Result<(BTreeMap<String, Offsets>, Vec<LineError>), LineError> {
    let mut groups: BTreeMap<String, Offsets> = BTreeMap::new();
    let mut twice = Vec::new();
    for row in rows {
        let Some(group) = row.group.as_deref().or(only) else {
            let why = "the line has no group; a file without groups needs exactly one --group";
            return Err(LineError::new(row.line, why));
        };
        let wanted = groups.entry(group.to_owned()).or_default();
        let name = format!("{}-{}", row.topic, row.partition);
        let before = wanted.insert((row.topic, row.partition), (row.offset, row.line));
        if let Some((offset, line)) = before.filter(|(offset, _)| *offset != row.offset) {
            let why = format!("{name} had offset {offset} in line {line}; {} is used", row.offset);
            twice.push(LineError::new(row.line, why));
        }
    }
    Ok((groups, twice))
}

/// Candidate separators, in the order tried; a space matches any run of whitespace.
const SEPARATORS: [char; 5] = [',', ';', '\t', ':', ' '];

/// Parses a row of a file that has no header.
fn bare(number: usize, line: &str) -> Result<Option<Row>, LineError> {
    let mut nearest = None;
    for separator in SEPARATORS {
        let cells = cells(line, separator).map_err(|why| LineError::new(number, why))?;
        let columns = match cells.len() {
            3 => Columns { separator, group: None, topic: 0, partition: 1, offset: 2 },
            4 => Columns { separator, group: Some(0), topic: 1, partition: 2, offset: 3 },
            _ => continue,
        };
        match columns.read(number, &cells) {
            Ok(row) => return Ok(Some(row)),
            Err(wrong) => _ = nearest.get_or_insert(wrong),
        }
    }
    Err(nearest.unwrap_or_else(|| {
        let shown: String = line.trim().chars().take(SHOWN_MAX).collect();
        LineError::new(number, format!("expected topic,partition,offset but found {shown:?}"))
    }))
}

/// Positions of the columns.
#[derive(Clone, Copy, Debug)]
struct Columns {
    separator: char,
    group: Option<usize>,
    topic: usize,
    partition: usize,
    offset: usize,
}

impl Columns {
    /// Parses a header line; `None` if the line is not a header.
    fn named(line: &str) -> Option<Self> {
        SEPARATORS.into_iter().find_map(|separator| {
            let names: Vec<String> = cells(line, separator)
                .ok()?
                .iter()
                .map(|cell| cell.to_lowercase().replace(['_', ' '], "-"))
                .collect();
            let at = |wanted: &[&str]| {
                wanted.iter().find_map(|wanted| names.iter().position(|name| name == wanted))
            };
            Some(Self {
                separator,
                group: at(&["group", "group-id", "consumer-group"]),
                topic: at(&["topic"])?,
                partition: at(&["partition"])?,
                offset: at(&OFFSETS)?,
            })
        })
    }

    fn row(&self, number: usize, line: &str) -> Result<Option<Row>, LineError> {
        let cells = cells(line, self.separator).map_err(|why| LineError::new(number, why))?;
        // Tables show a dash where a group has no offset.
        if cells.get(self.offset).is_some_and(|cell| cell == "-") {
            return Ok(None);
        }
        self.read(number, &cells).map(Some)
    }

    fn read(&self, line: usize, cells: &[String]) -> Result<Row, LineError> {
        let cell = |at: usize, what: &str| {
            let cell = cells.get(at).map(String::as_str).filter(|cell| !cell.is_empty());
            cell.ok_or_else(|| LineError::new(line, format!("missing {what}")))
        };
        let number = |at: usize, what: &str, max: i64| {
            let text = cell(at, what)?;
            // Spreadsheets and data tools may write whole numbers with a decimal point.
            let digits = text.strip_suffix(".0").unwrap_or(text);
            let number = digits.parse::<i64>().ok().filter(|number| (0..=max).contains(number));
            let rounded = text.contains(['E', 'e']) && text.parse::<f64>().is_ok();
            let hint = if rounded { "; a spreadsheet has rounded it" } else { "" };
            number.ok_or_else(|| {
                LineError::new(
                    line,
                    format!("the {what} {text:?} is not a non-negative number{hint}"),
                )
            })
        };
        let topic = cell(self.topic, "topic")?.to_owned();
        let partition = number(self.partition, "partition", i64::from(i32::MAX))?;
        let offset = number(self.offset, "offset", i64::MAX)?;
        let group = self.group.and_then(|at| cells.get(at)).filter(|group| !group.is_empty());
        Ok(Row {
            line,
            group: group.cloned(),
            topic,
            partition: PartitionIndex(u32::try_from(partition).unwrap_or_default()),
            offset: Offset(u64::try_from(offset).unwrap_or_default()),
        })
    }
}

/// Header names of the offset column, as used in files and in the output of `--reset-offsets`, `--describe` and
/// `ottla group`.
const OFFSETS: [&str; 6] =
    ["offset", "new-offset", "current-offset", "committed-offset", "committed", "to"];

/// Maximum number of characters of an invalid line quoted in an error.
const SHOWN_MAX: usize = 80;

/// Splits a line into trimmed cells, dropping trailing empty ones.
fn cells(line: &str, separator: char) -> Result<Vec<String>, &'static str> {
    if separator == ' ' {
        return Ok(line.split_whitespace().map(str::to_owned).collect());
    }
    let mut found = Vec::new();
    let mut rest = line;
    loop {
        let (cell, behind) = match rest.trim_start_matches([' ', '\u{a0}']).strip_prefix('"') {
            Some(quoted) => {
                let (cell, behind) = unquoted(quoted)?;
                let (more, behind) = split(behind, separator);
                (cell + more.trim(), behind)
            }
            None => {
                let (cell, behind) = split(rest, separator);
                (cell.trim().to_owned(), behind)
            }
        };
        found.push(cell);
        match behind {
            Some(behind) => rest = behind,
            None => break,
        }
    }
    while 1 < found.len() && found.last().is_some_and(String::is_empty) {
        found.pop();
    }
    // A spreadsheet that did not split the line into cells quotes the entire line.
    match &found[..] {
        [whole] if line.contains('"') && whole.contains(separator) => cells(whole, separator),
        _ => Ok(found),
    }
}

fn split(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(cell, rest)| (cell, Some(rest)))
}

/// Returns the text up to the closing quote, with doubled quotes unescaped, and the rest of the line.
fn unquoted(text: &str) -> Result<(String, &str), &'static str> {
    let mut cell = String::new();
    let mut rest = text;
    loop {
        let (part, behind) = rest.split_once('"').ok_or("unterminated quote")?;
        cell.push_str(part);
        match behind.strip_prefix('"') {
            Some(more) => {
                cell.push('"');
                rest = more;
            }
            None => return Ok((cell, behind)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        let row = |row: &Row| {
            let group = row.group.as_ref().map(|group| format!("{group}/")).unwrap_or_default();
            format!("{group}{}-{}={}", row.topic, row.partition, row.offset)
        };
        match rows(text) {
            Ok(rows) => rows.iter().map(row).collect::<Vec<_>>().join(" "),
            Err(wrong) => wrong.to_string(),
        }
    }

    #[test]
    fn files_as_tools_and_people_save_them() {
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
            "topic,partition,offset\norders,0,2.0\norders,1,3",
            "Saved on Monday;;\n\nOffset;Partition;Topic\n2;0;orders\n3;1;orders",
            "# by hand\norders,0,2\n#orders,0,1\norders,1,3",
        ] {
            assert_eq!(shown(text), two, "{text}");
        }
        let grouped = "a b/orders-0=2 c/orders-1=3";
        for text in [
            "a b,orders,0,2\nc,orders,1,3\n",
            "a b;orders;0;2\nc;orders;1;3\n",
            "GROUP,TOPIC,PARTITION,NEW-OFFSET\n\"a b\",orders,0,2\nc,orders,1,3",
        ] {
            assert_eq!(shown(text), grouped, "{text}");
        }
        assert_eq!(shown("\"a,\"\"b\"\"\",t,0,1"), "a,\"b\"/t-0=1");
        assert_eq!(shown("a;b,t,0,1"), "a;b/t-0=1");
        // The output of --reset-offsets and --describe.
        assert_eq!(
            shown(
                "\nGROUP           TOPIC           PARTITION  NEW-OFFSET     \n\
                 g               t               0          7"
            ),
            "g/t-0=7"
        );
        assert_eq!(
            shown(
                "GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID\n\
                 g     t     0         7              9              2   -\n\
                 g     t     1         -              9              -   -"
            ),
            "g/t-0=7"
        );
    }

    #[test]
    fn mistakes_have_a_line() {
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
            ("t,0,1\nt,1,2,3", "line 2: found 4 columns, but previous lines have 3"),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
    }

    #[test]
    fn rows_belong_to_groups() {
        let (plans, twice) = by_group(rows("t,0,1\nt,0,2\nt,0,2").unwrap(), Some("g")).unwrap();
        assert_eq!(plans["g"][&("t".to_owned(), PartitionIndex(0))], (Offset(2), 3));
        assert_eq!(twice[0].to_string(), "line 2: t-0 had offset 1 in line 1; 2 is used");
        assert_eq!(twice.len(), 1);
        assert_eq!(by_group(rows("\nt,0,1").unwrap(), None).unwrap_err().line, 2);
    }
}
