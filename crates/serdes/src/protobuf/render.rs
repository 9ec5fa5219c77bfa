//! Prints a file in Confluent's layout. GUIDs are hashes of this text, so it must not change.

use super::ast::{
    Argument, Entry, Enum, Extend, ExtensionRanges, FIELD_NUMBER_MAX, Field, FieldType, File,
    FileImport, ImportKind, Key, Message, Method, Oneof, Range, Reserved, Service, Setting, Syntax,
    Value, Visibility,
};
use super::literal;

/// Whether to print extension ranges, `extend` blocks, and custom options other than Confluent's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extensions {
    Keep,
    Omit,
}

/// The text of `file`. It is cut off once it is longer than `bytes_max`.
pub(super) fn render(file: &File, extensions: Extensions, bytes_max: usize) -> String {
    let mut printer =
        Printer { text: String::new(), depth: 0, bytes_max, extensions, syntax: file.syntax };
    printer.file(file);
    printer.text
}

struct Printer {
    text: String,
    depth: usize,
    bytes_max: usize,
    extensions: Extensions,
    syntax: Syntax,
}

impl Printer {
    fn file(&mut self, file: &File) {
        match file.syntax {
            Syntax::Unstated => {}
            Syntax::Proto2 => self.line("syntax = \"proto2\";"),
            Syntax::Proto3 => self.line("syntax = \"proto3\";"),
            Syntax::Edition2023 => self.line("edition = \"2023\";"),
            Syntax::Edition2024 => self.line("edition = \"2024\";"),
        }
        if !file.package.is_empty() {
            self.line(&format!("package {};", file.package));
        }

        self.section(0, &file.imports, Self::import);
        self.section(0, self.visible(&file.options), Self::option_statement);
        self.types(0, &file.messages, &file.enums);
        if self.extensions == Extensions::Keep {
            self.section(0, &file.extends, Self::extend);
        }
        self.section(0, &file.services, Self::service);
    }

    fn import(&mut self, import: &FileImport) {
        self.write(match import.kind {
            ImportKind::Plain => "import ",
            ImportKind::Public => "import public ",
            ImportKind::Weak => "import weak ",
            ImportKind::Option => "import option ",
        });
        self.quoted(import.path.as_bytes());
        self.line(";");
    }

    fn types(&mut self, indent: usize, messages: &[Message], enums: &[Enum]) {
        if !messages.is_empty() || !enums.is_empty() {
            self.line("");
        }
        self.items(indent, messages, Self::message);
        self.items(indent, enums, Self::enumeration);
    }

    fn message(&mut self, message: &Message) {
        self.visibility(message.visibility);
        self.write(&format!("message {}", message.name));
        self.message_body(message);
    }

    fn message_body(&mut self, message: &Message) {
        self.write(" {");
        self.section(1, &message.reserved, |printer, it| printer.reserved(it));
        self.section(1, self.visible(&message.options), Self::option_statement);

        self.section(1, message.fields.iter().filter(|it| !it.is_group()), Self::field);
        self.section(1, &message.oneofs, Self::oneof);
        self.section(1, message.fields.iter().filter(|it| it.is_group()), Self::field);

        if self.extensions == Extensions::Keep {
            self.section(1, &message.extension_ranges, Self::extension_ranges);
            self.section(1, &message.extends, Self::extend);
        }
        self.types(1, &message.messages, &message.enums);
        self.line("}");
    }

    fn visibility(&mut self, visibility: Option<Visibility>) {
        match visibility {
            Some(Visibility::Local) => self.write("local "),
            Some(Visibility::Export) => self.write("export "),
            None => {}
        }
    }

    fn field(&mut self, field: &Field) {
        if let Some(label) = field.label {
            self.write(&format!("{} ", label.name()));
        }
        self.write(&match &field.field_type {
            FieldType::Named(name) => format!("{name} {}", field.name),
            FieldType::Map { key, value } => format!("map<{key}, {value}> {}", field.name),
            FieldType::Group(group) => format!("group {}", group.name),
        });
        self.write(&format!(" = {}", field.number));

        let default = field.default.clone().map(|it| Setting::standard("default", it));
        let json_name = field
            .json_name
            .clone()
            .map(|it| Setting::standard("json_name", Value::Text(it.into())));
        let mut options = self.visible(&field.options);
        options.extend(default.iter().chain(&json_name));
        self.bracketed_options(&options);

        match &field.field_type {
            FieldType::Group(group) => self.message_body(group),
            _ => self.line(";"),
        }
    }

    fn oneof(&mut self, oneof: &Oneof) {
        self.write(&format!("oneof {} {{", oneof.name));
        self.section(1, self.visible(&oneof.options), Self::option_statement);
        self.section(1, oneof.fields.iter().filter(|it| !it.is_group()), Self::field);
        self.section(1, oneof.fields.iter().filter(|it| it.is_group()), Self::field);
        self.line("}");
    }

    fn reserved(&mut self, items: &[Reserved]) {
        for (index, item) in items.iter().enumerate() {
            self.write(if index == 0 { "reserved " } else { ", " });
            match item {
                Reserved::Numbers(range) => self.range(*range),
                Reserved::Name(name)
                    if self.syntax.is_edition() && literal::is_identifier(name) =>
                {
                    self.write(name);
                }
                Reserved::Name(name) => self.quoted(name.as_bytes()),
            }
        }
        self.line(";");
    }

    fn extension_ranges(&mut self, statement: &ExtensionRanges) {
        for (index, range) in statement.ranges.iter().enumerate() {
            self.write(if index == 0 { "extensions " } else { ", " });
            self.range(*range);
        }
        self.bracketed_options(&self.visible(&statement.options));
        self.line(";");
    }

    fn range(&mut self, range: Range) {
        self.write(&match range.to {
            None => range.first.to_string(),
            Some(FIELD_NUMBER_MAX | i32::MAX) => format!("{} to max", range.first),
            Some(last) => format!("{} to {last}", range.first),
        });
    }

    fn extend(&mut self, extend: &Extend) {
        self.write(&format!("extend {} {{", extend.extendee));
        self.section(1, &extend.fields, Self::field);
        self.line("}");
    }

    fn enumeration(&mut self, enumeration: &Enum) {
        self.visibility(enumeration.visibility);
        self.write(&format!("enum {} {{", enumeration.name));
        if enumeration.reserved.len() + enumeration.options.len() + enumeration.values.len() > 0 {
            self.line("");
        }

        self.items(1, &enumeration.reserved, |printer, it| printer.reserved(it));
        self.items(1, self.visible(&enumeration.options), Self::option_statement);
        self.items(1, &enumeration.values, |printer, value| {
            printer.write(&format!("{} = {}", value.name, value.number));
            printer.bracketed_options(&printer.visible(&value.options));
            printer.line(";");
        });
        self.line("}");
    }

    fn service(&mut self, service: &Service) {
        self.write(&format!("service {} {{", service.name));
        self.section(1, self.visible(&service.options), Self::option_statement);
        self.section(1, &service.methods, Self::method);
        self.line("}");
    }

    fn method(&mut self, method: &Method) {
        let argument = |it: &Argument| {
            format!("({}{})", if it.is_stream { "stream " } else { "" }, it.type_name)
        };
        let request = argument(&method.request);
        let response = argument(&method.response);
        self.write(&format!("rpc {} {request} returns {response}", method.name));

        let options = self.visible(&method.options);
        if !options.is_empty() {
            self.write(" {");
            self.section(1, options, Self::option_statement);
            self.write("}");
        }
        self.line(";");
    }

    fn visible<'a>(&self, options: &'a [Setting]) -> Vec<&'a Setting> {
        let is_custom =
            |it: &Setting| it.key.is_extension && !it.key.name.starts_with("confluent.");
        options.iter().filter(|it| self.extensions == Extensions::Keep || !is_custom(it)).collect()
    }

    fn option_statement(&mut self, setting: &Setting) {
        self.write("option ");
        self.setting(setting);
        self.line(";");
    }

    fn bracketed_options(&mut self, options: &[&Setting]) {
        if !options.is_empty() {
            self.write(" ");
            self.compact_list(options, |printer, it| printer.setting(it));
        }
    }

    fn setting(&mut self, setting: &Setting) {
        let spell =
            |key: &Key| if key.is_extension { format!("({})", key.name) } else { key.name.clone() };
        self.write(&spell(&setting.key));
        for key in &setting.path {
            self.write(&format!(".{}", spell(key)));
        }

        self.write(" = ");
        match &setting.value {
            Value::List(items) => self.compact_list(items, Self::value),
            value => self.value(value),
        }
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Word(word) => self.write(word),
            Value::Text(bytes) => self.quoted(bytes),
            Value::Map(entries) => self.list(["{", "}"], entries, Self::entry),
            Value::List(items) => self.list(["[", "]"], items, Self::value),
        }
    }

    fn entry(&mut self, entry: &Entry) {
        self.write(&format!("{}: ", entry.key.in_map()));
        self.value(&entry.value);
    }

    /// A list in square brackets, on one line if it has one item.
    fn compact_list<T>(&mut self, items: &[T], print: fn(&mut Self, &T)) {
        if let [item] = items {
            self.write("[");
            print(self, item);
            self.write("]");
        } else {
            self.list(["[", "]"], items, print);
        }
    }

    fn list<T>(&mut self, [opening, closing]: [&str; 2], items: &[T], print: fn(&mut Self, &T)) {
        self.line(opening);

        self.depth += 1;
        for (index, item) in items.iter().enumerate() {
            print(self, item);
            self.line(if index + 1 == items.len() { "" } else { "," });
        }
        self.depth -= 1;

        self.write(closing);
    }

    /// Items after a line break, which ends the block's first line or else is an empty line.
    fn section<'a, T: 'a>(
        &mut self,
        indent: usize,
        items: impl IntoIterator<Item = &'a T>,
        print: fn(&mut Self, &T),
    ) {
        let mut items = items.into_iter().peekable();
        if items.peek().is_some() {
            self.line("");
        }
        self.items(indent, items, print);
    }

    fn items<'a, T: 'a>(
        &mut self,
        indent: usize,
        items: impl IntoIterator<Item = &'a T>,
        print: fn(&mut Self, &T),
    ) {
        self.depth += indent;
        for item in items {
            print(self, item);
        }
        self.depth -= indent;
    }

    fn quoted(&mut self, bytes: &[u8]) {
        self.write(&format!("\"{}\"", literal::escape_text(bytes)));
    }

    /// Empty lines are indented too, as Confluent's are.
    fn line(&mut self, text: &str) {
        self.write(text);
        if self.text.len() <= self.bytes_max {
            self.text.push('\n');
        }
    }

    fn write(&mut self, text: &str) {
        if self.text.len() > self.bytes_max {
            return;
        }

        if self.text.ends_with('\n') {
            self.text += &"  ".repeat(self.depth);
        }
        self.text += text;
    }
}
