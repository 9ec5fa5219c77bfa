//! Serializes and parses operations as JSON lines, one operation per line.
//!
//! The parser accepts only the JSON that [`Operation::to_line`] writes, with the fields in any order.

use std::fmt::{self, Write as _};

use ottla_types::{MonoTime, Offset, PartitionIndex};

use crate::operation::{ClientId, Operation, OperationKind, Outcome, Read, Sent, Value};

/// A line that could not be parsed as an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LineError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the error.
    pub what: &'static str,
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
    }
}

impl std::error::Error for LineError {}

impl Operation {
    /// Serializes the operation as one line of JSON, without the trailing newline.
    pub fn to_line(&self) -> String {
        let Self { client, begun, ended, deed } = self;
        let mut line = format!(
            r#"{{"client":{},"begun":{},"ended":{}"#,
            client.0,
            begun.as_nanos(),
            ended.as_nanos()
        );

        let offset = |offset: Option<Offset>| match offset {
            Some(offset) => offset.to_string(),
            None => "null".to_owned(),
        };
        let partition_offset = |partition_offset: &(PartitionIndex, Offset)| {
            format!("[{},{}]", partition_offset.0, partition_offset.1)
        };

        let outcome = match deed {
            OperationKind::Send(sent, outcome) => {
                let row =
                    |s: &Sent| format!("[{},{},{}]", s.partition, s.value.0, offset(s.offset));
                write_rows(&mut line, "send", sent.iter().map(row));
                Some(*outcome)
            }
            OperationKind::Poll(read) => {
                let row = |r: &Read| format!("[{},{},{}]", r.partition, r.offset, r.value.0);
                write_rows(&mut line, "poll", read.iter().map(row));
                None
            }
            OperationKind::Assign => {
                write_rows(&mut line, "assign", std::iter::empty());
                None
            }
            OperationKind::Commit(offsets, outcome) => {
                write_rows(&mut line, "commit", offsets.iter().map(partition_offset));
                Some(*outcome)
            }
            OperationKind::Committed(offsets) => {
                write_rows(&mut line, "committed", offsets.iter().map(partition_offset));
                None
            }
        };

        if let Some(outcome) = outcome {
            let _ = write!(line, r#","outcome":"{}""#, outcome_name(outcome));
        }
        line.push('}');
        line
    }

    /// Parses one line of JSON.
    ///
    /// # Errors
    /// Fails if the line is not a valid operation. The error's line number is 1.
    pub fn parse_line(line: &str) -> Result<Self, LineError> {
        parse(line).map_err(|what| LineError { line: 1, what })
    }

    /// Parses multiple lines, skipping empty ones.
    ///
    /// # Errors
    /// Fails if a line is not a valid operation.
    pub fn parse_lines(text: &str) -> Result<Vec<Self>, LineError> {
        let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
        lines.map(|(line, text)| parse(text).map_err(|what| LineError { line, what })).collect()
    }
}

fn write_rows(line: &mut String, name: &str, rows: impl Iterator<Item = String>) {
    let _ = write!(line, r#","{name}":["#);
    for (at, row) in rows.enumerate() {
        line.push_str(if at == 0 { "" } else { "," });
        line.push_str(&row);
    }
    line.push(']');
}

fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Acked => "acked",
        Outcome::Failed => "failed",
        Outcome::Unknown => "unknown",
    }
}

/// One inner JSON array, such as `[0,7,null]`: up to three numbers (`null` is `None`), and how many there are.
type Row = ([Option<u64>; 3], usize);

fn parse(line: &str) -> Result<Operation, &'static str> {
    let mut rest = Cursor(line.trim());
    let mut client = None;
    let mut begun = None;
    let mut ended = None;
    let mut deed: Option<(&str, Vec<Row>)> = None;
    let mut outcome = None;

    rest.expect_char('{')?;
    loop {
        let key = rest.parse_string()?;
        rest.expect_char(':')?;
        match key {
            "client" => client = rest.parse_number()?,
            "begun" => begun = rest.parse_number()?,
            "ended" => ended = rest.parse_number()?,
            "outcome" => outcome = Some(rest.parse_string()?),
            _ if deed.is_none() => deed = Some((key, rest.parse_rows()?)),
            _ => return Err("more than one operation on the line"),
        }
        if !rest.eat(',') {
            break;
        }
    }

    rest.expect_char('}')?;
    if !rest.0.is_empty() {
        return Err("trailing characters after the operation");
    }

    let client =
        client.and_then(|id| u32::try_from(id).ok()).ok_or("missing or invalid client field")?;
    let (key, rows) = deed.ok_or("missing operation field")?;
    Ok(Operation {
        client: ClientId(client),
        begun: MonoTime::from_nanos(begun.ok_or("missing begun field")?),
        ended: MonoTime::from_nanos(ended.ok_or("missing ended field")?),
        deed: to_operation_kind(key, &rows, outcome)?,
    })
}

fn to_operation_kind(
    key: &str,
    rows: &[Row],
    outcome: Option<&str>,
) -> Result<OperationKind, &'static str> {
    let outcome = match outcome {
        Some("acked") => Some(Outcome::Acked),
        Some("failed") => Some(Outcome::Failed),
        Some("unknown") => Some(Outcome::Unknown),
        Some(_) => return Err("unknown outcome value"),
        None => None,
    };

    Ok(match (key, outcome) {
        ("send", Some(outcome)) => OperationKind::Send(convert_rows(rows, to_sent)?, outcome),
        ("poll", None) => OperationKind::Poll(convert_rows(rows, to_read)?),
        ("assign", None) if rows.is_empty() => OperationKind::Assign,
        ("assign", None) => return Err(WRONG_FIELDS),
        ("commit", Some(outcome)) => {
            OperationKind::Commit(convert_rows(rows, to_partition_offset)?, outcome)
        }
        ("committed", None) => OperationKind::Committed(convert_rows(rows, to_partition_offset)?),
        _ => return Err("unknown operation, or unexpected or missing outcome"),
    })
}

const WRONG_FIELDS: &str = "a row has the wrong fields for this operation";

fn convert_rows<T>(rows: &[Row], convert: fn(&Row) -> Option<T>) -> Result<Vec<T>, &'static str> {
    rows.iter().map(|row| convert(row).ok_or(WRONG_FIELDS)).collect()
}

fn to_sent(row: &Row) -> Option<Sent> {
    let ([Some(partition), Some(value), offset], 3) = *row else { return None };
    Some(Sent {
        partition: to_partition_index(partition)?,
        value: Value(value),
        offset: offset.map(Offset),
    })
}

fn to_read(row: &Row) -> Option<Read> {
    let ([Some(partition), Some(offset), Some(value)], 3) = *row else { return None };
    Some(Read {
        partition: to_partition_index(partition)?,
        offset: Offset(offset),
        value: Value(value),
    })
}

fn to_partition_offset(row: &Row) -> Option<(PartitionIndex, Offset)> {
    let ([Some(partition), Some(offset), _], 2) = *row else { return None };
    Some((to_partition_index(partition)?, Offset(offset)))
}

fn to_partition_index(partition: u64) -> Option<PartitionIndex> {
    u32::try_from(partition).ok().map(PartitionIndex)
}

/// A cursor over the unparsed rest of a line.
struct Cursor<'a>(&'a str);

impl<'a> Cursor<'a> {
    fn eat(&mut self, expected: char) -> bool {
        match self.0.strip_prefix(expected) {
            Some(rest) => {
                self.0 = rest.trim_start();
                true
            }
            None => false,
        }
    }

    fn expect_char(&mut self, expected: char) -> Result<(), &'static str> {
        if self.eat(expected) { Ok(()) } else { Err("malformed operation JSON") }
    }

    /// Parses a string without escapes.
    fn parse_string(&mut self) -> Result<&'a str, &'static str> {
        self.expect_char('"')?;
        let (text, rest) = self.0.split_once('"').ok_or("unterminated string")?;
        self.0 = rest.trim_start();
        Ok(text)
    }

    /// Parses an unsigned integer, or `null`.
    fn parse_number(&mut self) -> Result<Option<u64>, &'static str> {
        if let Some(rest) = self.0.strip_prefix("null") {
            self.0 = rest.trim_start();
            return Ok(None);
        }
        let end = self.0.find(|c: char| !c.is_ascii_digit()).unwrap_or(self.0.len());
        let (digits, rest) = self.0.split_at(end);
        self.0 = rest.trim_start();
        digits.parse().map(Some).map_err(|_| "expected an unsigned 64-bit integer")
    }

    fn parse_rows(&mut self) -> Result<Vec<Row>, &'static str> {
        let mut rows = Vec::new();
        self.expect_char('[')?;
        if self.eat(']') {
            return Ok(rows);
        }

        loop {
            let mut row = ([None; 3], 0);
            self.expect_char('[')?;
            loop {
                let number = self.parse_number()?;
                *row.0.get_mut(row.1).ok_or("too many fields in a row")? = number;
                row.1 += 1;
                if !self.eat(',') {
                    break;
                }
            }

            self.expect_char(']')?;
            rows.push(row);
            if !self.eat(',') {
                break;
            }
        }

        self.expect_char(']')?;
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_round_trip() {
        let lines = r#"{"client":1,"begun":5,"ended":9,"send":[[0,7,null],[1,8,3]],"outcome":"unknown"}
{"client":2,"begun":5,"ended":9,"poll":[[0,4,7]]}
{"client":2,"begun":5,"ended":9,"assign":[]}
{"client":2,"begun":5,"ended":9,"commit":[[0,4]],"outcome":"acked"}
{"client":2,"begun":5,"ended":9,"committed":[[0,4],[1,0]]}"#;
        let operations = Operation::parse_lines(lines).unwrap();
        let written: Vec<_> = operations.iter().map(Operation::to_line).collect();
        assert_eq!(written.join("\n"), lines);
    }

    #[test]
    fn malformed_lines_are_rejected() {
        for (line, what) in [
            ("", "malformed operation JSON"),
            (r#"{"client":1,"begun":1,"ended":1}"#, "missing operation field"),
            (r#"{"begun":1,"ended":1,"assign":[]}"#, "missing or invalid client field"),
            (
                r#"{"client":1,"begun":1,"ended":1,"assign":[]} x"#,
                "trailing characters after the operation",
            ),
            (r#"{"client":-1"#, "expected an unsigned 64-bit integer"),
            (
                r#"{"client":1,"begun":1,"ended":1,"poll":[[0,1]]}"#,
                "a row has the wrong fields for this operation",
            ),
            (r#"{"client":1,"begun":1,"ended":1,"poll":[[0,1,2,3]]}"#, "too many fields in a row"),
            (
                r#"{"client":1,"begun":1,"ended":1,"assign":[],"poll":[]}"#,
                "more than one operation on the line",
            ),
            (
                r#"{"client":1,"begun":1,"ended":1,"send":[],"outcome":"lost"}"#,
                "unknown outcome value",
            ),
        ] {
            assert_eq!(Operation::parse_line(line).unwrap_err().what, what, "{line}");
        }
    }
}
