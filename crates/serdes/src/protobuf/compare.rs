//! Confluent's compatibility rules: messages are matched by name, and fields by number.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::ast::Label;
use super::scalar::Scalar;
use super::types::{Framing, Kind, Member, Node, NodeId, NodeKind, Types};
use crate::{Budget, Comparison, TooComplex};

const BYTES_PER_STEP: usize = 64;

pub(super) fn compare(
    reader: &Types,
    writer: &Types,
    budget: &mut Budget,
) -> Result<Comparison, TooComplex> {
    let mut comparer = Comparer {
        reader,
        writer,
        budget,
        result: Comparison::default(),
        seen: BTreeSet::new(),
        queue: VecDeque::new(),
    };
    comparer.files()?;

    // A queue instead of recursion, because chains of references can be long.
    while let Some(pair) = comparer.queue.pop_front() {
        if writer[pair.writer].kind == NodeKind::Enum {
            comparer.enums(&reader[pair.reader], &writer[pair.writer])?;
        } else {
            comparer.messages(pair)?;
        }
    }
    Ok(comparer.result)
}

struct Comparer<'a> {
    reader: &'a Types,
    writer: &'a Types,
    budget: &'a mut Budget,
    result: Comparison,
    seen: BTreeSet<Pair>,
    queue: VecDeque<Pair>,
}

/// Two messages or two enums.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    reader: NodeId,
    writer: NodeId,
}

/// The field that a problem or a warning is about.
#[derive(Clone, Copy)]
struct Place<'a> {
    message: &'a Node,
    field: &'a Member,
}

impl Comparer<'_> {
    fn files(&mut self) -> Result<(), TooComplex> {
        let Self { reader, writer, .. } = *self;
        let reader_package = &reader[reader.package].full_name;
        let writer_package = &writer[writer.package].full_name;
        if reader_package != writer_package {
            self.result.add_problem(|| {
                format!("the reader's package is \"{reader_package}\", but the writer's is \"{writer_package}\"")
            });
        }

        self.declarations(&reader.messages, &writer.messages)?;

        let mut pairs = reader.messages.iter().zip(&writer.messages);
        if let Some((_, &moved)) =
            pairs.find(|(own, other)| reader[**own].name() != writer[**other].name())
            && reader.messages.iter().any(|&it| reader[it].name() == writer[moved].name())
        {
            self.result.add_warning(|| {
                format!(
                    "message {} has another position in the reader than in the writer; a producer that combines one \
                     version's code with the other's id writes the wrong message index",
                    writer[moved].full_name
                )
            });
        }
        Ok(())
    }

    /// Pairs the writer's messages of one scope with the reader's definitions there.
    fn declarations(&mut self, readers: &[NodeId], writers: &[NodeId]) -> Result<(), TooComplex> {
        let Self { reader, writer, .. } = *self;
        let names = readers.iter().map(|&it| reader[it].name());
        self.spend(names.clone().chain(writers.iter().map(|&it| writer[it].name())))?;
        let by_name: BTreeMap<&str, NodeId> = names.zip(readers.iter().copied()).collect();

        for &id in writers {
            let message = &writer[id];
            // Of a stored schema's messages with one name, the last counts.
            if message.parent.and_then(|it| writer.child(it, message.name())) != Some(id) {
                continue;
            }

            match by_name.get(message.name()).filter(|&&it| is_declared_message(&reader[it])) {
                Some(&own) => self.enqueue(own, id),
                None if message.kind == NodeKind::MapEntry => {}
                None => self.result.add_problem(|| {
                    format!(
                        "the reader lacks the writer's message {}; a message cannot be removed",
                        message.full_name
                    )
                }),
            }
        }
        Ok(())
    }

    fn enqueue(&mut self, reader: NodeId, writer: NodeId) {
        let pair = Pair { reader, writer };
        if self.seen.insert(pair) {
            self.queue.push_back(pair);
        }
    }

    fn messages(&mut self, pair: Pair) -> Result<(), TooComplex> {
        let reader = &self.reader[pair.reader];
        let writer = &self.writer[pair.writer];
        for message in [reader, writer] {
            let texts = message
                .fields
                .iter()
                .flat_map(|it| [it.name.as_str(), it.default.as_deref().unwrap_or("")]);
            self.spend(texts.chain(message.oneofs.iter().map(String::as_str)))?;
        }

        self.field_sets(reader, writer)?;
        self.removed_oneof_members(reader, writer);
        self.newly_exclusive_fields(reader, writer);

        // A group counts too, since it is a nested message once it has been sent as a descriptor.
        let nested: Vec<NodeId> = reader.children.values().copied().collect();
        self.declarations(&nested, &writer.messages)
    }

    fn field_sets(&mut self, reader: &Node, writer: &Node) -> Result<(), TooComplex> {
        let by_name = reader.fields_by_name();
        for field in &writer.fields {
            let place = Place { message: writer, field };
            match reader.field(field.number) {
                Some(own) => self.fields(place, own)?,
                None if field.label == Some(Label::Required) => {
                    self.problem(place, || {
                        "the writer requires it, but the reader lacks it".to_owned()
                    });
                }
                None => {}
            }

            let is_kept = reader.field(field.number).is_some_and(|it| it.name == field.name);
            if !is_kept && let Some(own) = by_name.get(field.name.as_str()) {
                self.warning(place, || {
                    format!("the reader numbers it {}, and so misses its values", own.number)
                });
            }
        }

        for field in reader.fields.iter().filter(|it| it.label == Some(Label::Required)) {
            if writer.field(field.number).is_none() {
                let place = Place { message: reader, field };
                self.problem(place, || {
                    "the reader requires it, but the writer lacks it".to_owned()
                });
            }
        }
        Ok(())
    }

    /// A member may be removed only with its whole oneof.
    fn removed_oneof_members(&mut self, reader: &Node, writer: &Node) {
        let reader_oneofs: BTreeSet<&String> = reader.oneofs.iter().collect();
        let is_kept = |field: &&Member| reader.field(field.number).is_some();
        let with_kept_member: BTreeSet<usize> =
            writer.fields.iter().filter(is_kept).filter_map(|it| it.oneof).collect();

        for field in writer.fields.iter().filter(|it| !is_kept(it)) {
            if let Some(index) = field.oneof
                && let Some(name) = writer.oneofs.get(index)
                && (with_kept_member.contains(&index) || reader_oneofs.contains(name))
            {
                self.problem(Place { message: writer, field }, || {
                    format!("the reader lacks this member of the writer's oneof {name}")
                });
            }
        }
    }

    /// The members of a reader's oneof must exclude each other in the writer too.
    fn newly_exclusive_fields(&mut self, reader: &Node, writer: &Node) {
        let mut first_members: BTreeMap<usize, &Member> = BTreeMap::new();

        for field in &reader.fields {
            let Some(index) = field.oneof else { continue };
            let Some(written) = writer.field(field.number) else { continue };

            let first = *first_members.entry(index).or_insert(written);
            if first.number != written.number
                && (first.oneof.is_none() || first.oneof != written.oneof)
            {
                self.problem(Place { message: reader, field }, || {
                    format!(
                        "the reader has it in a oneof with field {}, but the writer can set both",
                        first.number
                    )
                });
            }
        }
    }

    /// Compares the writer's field at `place` with the reader's field of its number.
    fn fields(&mut self, place: Place<'_>, reader: &Member) -> Result<(), TooComplex> {
        let writer = place.field;
        self.budget.spend(self.type_name_bytes(reader, writer) / BYTES_PER_STEP)?;

        let is_compatible = match (reader.kind, writer.kind) {
            (Kind::Map(own), Kind::Map(other)) => {
                let mut members = self.reader[own].fields.iter().zip(&self.writer[other].fields);
                members.all(|(own, other)| self.types(place, own, other))
            }
            _ => self.types(place, reader, writer),
        };

        if is_compatible {
            self.labels(place, reader);
            self.meaning(place, reader);
        } else {
            let own = spell(self.reader, reader);
            let other = spell(self.writer, writer);
            self.problem(place, || {
                format!("the reader's type {own} cannot read the writer's type {other}")
            });
        }
        Ok(())
    }

    fn type_name_bytes(&self, reader: &Member, writer: &Member) -> usize {
        let bytes = |types: &Types, field: &Member| {
            field.kind.node().map_or(0, |id| types[id].full_name.len())
        };
        bytes(self.reader, reader) + bytes(self.writer, writer)
    }

    /// Returns whether the types match. The contents of messages and enums are compared later.
    fn types(&mut self, place: Place<'_>, reader: &Member, writer: &Member) -> bool {
        match (reader.kind, writer.kind) {
            (Kind::Message(own), Kind::Message(other)) => {
                let is_same = self.reader[own].local_name() == self.writer[other].local_name();
                if is_same {
                    self.enqueue(own, other);
                }
                is_same
            }
            (Kind::Enum(own), Kind::Enum(other)) => {
                self.enqueue(own, other);
                true
            }
            (Kind::Unknown, Kind::Unknown | Kind::Message(_))
            | (Kind::Message(_), Kind::Unknown) => reader.type_name == writer.type_name,
            (own, other) => match (own.scalar(), other.scalar()) {
                (Some(own), Some(other)) if own.family() == other.family() => {
                    if !holds_all(own, other) {
                        self.warning(place, || {
                            let own = &reader.type_name;
                            let other = &writer.type_name;
                            format!("the reader's type {own} cannot hold every value of the writer's type {other}")
                        });
                    }
                    true
                }
                _ => false,
            },
        }
    }

    fn labels(&mut self, place: Place<'_>, reader: &Member) {
        let writer = place.field;
        let is_number = reader.kind.scalar().is_some_and(|it| it.family() != Scalar::Bytes);

        if let (Some(own), Some(other)) = (reader.label, writer.label)
            && own != other
            && is_number
        {
            self.problem(place, || {
                format!(
                    "the number is {} in the reader, but {} in the writer",
                    own.name(),
                    other.name()
                )
            });
        } else if writer.is_repeated()
            && !reader.is_repeated()
            && !matches!(reader.kind, Kind::Map(_))
        {
            self.warning(place, || {
                "it is repeated only in the writer, so the reader loses values".to_owned()
            });
        } else if reader.label == Some(Label::Required) && writer.label != reader.label {
            self.warning(place, || {
                "only the reader requires it, and fails where the writer omits it".to_owned()
            });
        }
    }

    /// Warns of other changes that Confluent accepts.
    fn meaning(&mut self, place: Place<'_>, reader: &Member) {
        let writer = place.field;

        if reader.name != writer.name && reader.kind.scalar() != writer.kind.scalar() {
            self.warning(place, || {
                format!(
                    "the reader uses its number for {}, of another type, which gets its values",
                    reader.name
                )
            });
        }
        if reader.default != writer.default {
            self.warning(place, || "the reader has another default than the writer".to_owned());
        }
        if matches!(
            (reader.framing, writer.framing),
            (Framing::Length, Framing::Group) | (Framing::Group, Framing::Length)
        ) {
            self.warning(place, || {
                "only one side encodes it as a group, so the reader misses its values".to_owned()
            });
        }
    }

    fn enums(&mut self, reader: &Node, writer: &Node) -> Result<(), TooComplex> {
        self.spend(writer.values.keys().map(String::as_str))?;

        for (name, number) in &writer.values {
            if let Some(own) = reader.values.get(name).filter(|&it| it != number) {
                self.result.add_warning(|| {
                    format!(
                        "enum {}: {name} is {own} in the reader, but {number} in the writer, so values change their meaning",
                        writer.full_name
                    )
                });
            }
        }
        Ok(())
    }

    fn spend<'t>(&mut self, texts: impl Iterator<Item = &'t str>) -> Result<(), TooComplex> {
        self.budget.spend(1 + texts.map(|it| 1 + it.len() / BYTES_PER_STEP).sum::<usize>())
    }

    fn problem(&mut self, place: Place<'_>, rule: impl FnOnce() -> String) {
        self.result.add_problem(|| place.describe(&rule()));
    }

    fn warning(&mut self, place: Place<'_>, rule: impl FnOnce() -> String) {
        self.result.add_warning(|| place.describe(&rule()));
    }
}

impl Place<'_> {
    fn describe(self, rule: &str) -> String {
        format!(
            "message {}, field {} ({}): {rule}",
            self.message.full_name, self.field.name, self.field.number
        )
    }
}

fn is_declared_message(node: &Node) -> bool {
    node.kind == NodeKind::Message || (node.kind == NodeKind::MapEntry && !node.is_implied)
}

/// The type of a field, with full names.
fn spell(types: &Types, field: &Member) -> String {
    let name = |it: &Member| {
        it.kind.node().map_or_else(|| it.type_name.clone(), |id| types[id].full_name.clone())
    };

    if let Kind::Map(entry) = field.kind
        && let [key, value] = &types[entry].fields[..]
    {
        return format!("map<{}, {}>", name(key), name(value));
    }
    name(field)
}

/// Whether `reader` has every value of `writer`, which is in its family.
fn holds_all(reader: Scalar, writer: Scalar) -> bool {
    match (reader.range(), writer.range()) {
        (Some(own), Some(other)) => own.contains(other.start()) && own.contains(other.end()),
        _ => reader == writer || reader == Scalar::Bytes,
    }
}
