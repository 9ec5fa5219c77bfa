//! Parses `.proto` text. Rules beyond the grammar are in `check`.

use super::ast::{
    Argument, Enum, EnumValue, Extend, ExtensionRanges, FIELD_NUMBER_MAX, Field, FieldType, File,
    FileImport, ImportKind, Label, Message, Method, Oneof, Range, Reserved, Service, Syntax, Value,
    Visibility,
};
use super::lexer::Tokens;
use super::parse_options;
use crate::limits::TEXT_BYTES_MAX;
use crate::{Origin, SchemaError};

pub(super) fn parse(text: &str, origin: Origin) -> Result<File, SchemaError> {
    Parser { tokens: Tokens::new(text, origin), shared_option_bytes: 0 }.file()
}

struct Parser<'a> {
    tokens: Tokens<'a>,
    /// Descriptors and normalization repeat the options of an `extensions` statement for each of its ranges.
    shared_option_bytes: usize,
}

impl Parser<'_> {
    fn file(&mut self) -> Result<File, SchemaError> {
        let mut file = File { syntax: self.syntax()?, ..File::default() };

        while !self.tokens.peek().is_empty() {
            let visibility = self.visibility();
            match self.tokens.peek() {
                ";" => self.tokens.expect(";")?,
                "package" if file.package.is_empty() => file.package = self.package()?,
                "import" => file.imports.push(self.import()?),
                "option" => file.options.push(parse_options::statement(&mut self.tokens)?),
                "message" => file.messages.push(self.message(visibility)?),
                "enum" => file.enums.push(self.enumeration(visibility)?),
                "extend" => file.extends.push(self.extend()?),
                "service" => file.services.push(self.service()?),
                _ => return Err(self.tokens.unexpected("a declaration, such as 'message'")),
            }
        }

        file.imports.sort_by_key(|it| it.kind);
        Ok(file)
    }

    fn syntax(&mut self) -> Result<Syntax, SchemaError> {
        if !matches!(self.tokens.peek(), "syntax" | "edition") {
            return Ok(Syntax::Unstated);
        }
        let keyword = self.tokens.advance();
        self.tokens.expect("=")?;

        let offset = self.tokens.offset();
        let syntax = match (keyword, self.tokens.string()?.as_str()) {
            ("syntax", "proto2") => Syntax::Proto2,
            ("syntax", "proto3") => Syntax::Proto3,
            ("edition", "2023") => Syntax::Edition2023,
            ("edition", "2024") => Syntax::Edition2024,
            _ => {
                let message = "the syntax must be proto2 or proto3, or the edition 2023 or 2024";
                return Err(self.tokens.error_at(offset, message));
            }
        };
        self.tokens.expect(";")?;
        Ok(syntax)
    }

    fn package(&mut self) -> Result<String, SchemaError> {
        self.tokens.advance();
        if self.tokens.peek() == "." {
            return Err(self.tokens.unexpected("a name"));
        }

        let name = self.tokens.dotted_name()?;
        self.tokens.expect(";")?;
        Ok(name)
    }

    fn import(&mut self) -> Result<FileImport, SchemaError> {
        self.tokens.advance();
        let kind = match self.tokens.peek() {
            "public" => ImportKind::Public,
            "weak" => ImportKind::Weak,
            "option" => ImportKind::Option,
            _ => ImportKind::Plain,
        };
        if kind != ImportKind::Plain {
            self.tokens.advance();
        }

        let path = self.tokens.string()?;
        self.tokens.expect(";")?;
        Ok(FileImport { kind, path })
    }

    fn visibility(&mut self) -> Option<Visibility> {
        let visibility = match (self.tokens.peek(), self.tokens.peek_second()) {
            ("local", "message" | "enum") => Visibility::Local,
            ("export", "message" | "enum") => Visibility::Export,
            _ => return None,
        };
        self.tokens.advance();
        Some(visibility)
    }

    fn message(&mut self, visibility: Option<Visibility>) -> Result<Message, SchemaError> {
        self.tokens.advance();
        let name = self.tokens.name()?;
        self.message_body(Message { name, visibility, ..Message::default() })
    }

    fn message_body(&mut self, mut message: Message) -> Result<Message, SchemaError> {
        self.tokens.enter(1)?;
        self.tokens.expect("{")?;

        while self.tokens.has_statement()? {
            let visibility = self.visibility();
            match self.tokens.peek() {
                "message" => message.messages.push(self.message(visibility)?),
                "enum" => message.enums.push(self.enumeration(visibility)?),
                "option" => message.options.push(parse_options::statement(&mut self.tokens)?),
                "oneof" => message.oneofs.push(self.oneof()?),
                "reserved" => message.reserved.push(self.reserved(FIELD_NUMBER_MAX)?),
                "extensions" => message.extension_ranges.push(self.extension_ranges()?),
                "extend" => message.extends.push(self.extend()?),
                _ => message.fields.push(self.field()?),
            }
        }

        self.tokens.leave(1);
        Ok(message)
    }

    fn field(&mut self) -> Result<Field, SchemaError> {
        let label = Label::ALL.into_iter().find(|it| self.tokens.accept(it.name()));
        let field_type = self.field_type()?;
        let name = self.tokens.name()?;
        self.tokens.expect("=")?;
        let number = self.tokens.integer()?;

        let mut field = Field::new(label, field_type, name, number);
        self.field_options(&mut field)?;

        if matches!(&field.field_type, FieldType::Named(name) if name == "group") {
            let group =
                self.message_body(Message { name: field.name.clone(), ..Message::default() })?;
            field.field_type = FieldType::Group(Box::new(group));
            field.name.make_ascii_lowercase();
        } else {
            self.tokens.expect(";")?;
        }
        Ok(field)
    }

    fn field_type(&mut self) -> Result<FieldType, SchemaError> {
        let name = self.tokens.dotted_name()?;
        if name != "map" || !self.tokens.accept("<") {
            return Ok(FieldType::Named(name));
        }

        let key = self.tokens.dotted_name()?;
        self.tokens.expect(",")?;
        let value = self.tokens.dotted_name()?;
        self.tokens.expect(">")?;
        Ok(FieldType::Map { key, value })
    }

    /// `default` and `json_name` are written like options, but belong to the field.
    fn field_options(&mut self, field: &mut Field) -> Result<(), SchemaError> {
        let offset = self.tokens.offset();
        let takes_text =
            matches!(&field.field_type, FieldType::Named(it) if it == "string" || it == "bytes");

        for setting in parse_options::bracketed(&mut self.tokens)? {
            if setting.is("default") {
                field.default = Some(match setting.value {
                    // Confluent prints the default of a `bytes` field without quotes.
                    Value::Word(word) if takes_text => Value::Text(word.into_bytes()),
                    value => value,
                });
            } else if setting.is("json_name") {
                let name = match setting.value {
                    Value::Text(bytes) => String::from_utf8(bytes).ok(),
                    _ => None,
                };
                let error = || self.tokens.error_at(offset, "json_name must be a UTF-8 string");
                field.json_name = Some(name.ok_or_else(error)?);
            } else {
                field.options.push(setting);
            }
        }
        Ok(())
    }

    fn oneof(&mut self) -> Result<Oneof, SchemaError> {
        self.tokens.advance();
        let mut oneof = Oneof { name: self.tokens.name()?, ..Oneof::default() };
        self.tokens.expect("{")?;

        while self.tokens.has_statement()? {
            match self.tokens.peek() {
                "option" => oneof.options.push(parse_options::statement(&mut self.tokens)?),
                "optional" | "required" | "repeated" => {
                    return Err(self.tokens.error("a field in a oneof cannot have a label"));
                }
                _ => oneof.fields.push(self.field()?),
            }
        }
        Ok(oneof)
    }

    fn reserved(&mut self, max: i32) -> Result<Vec<Reserved>, SchemaError> {
        self.tokens.advance();

        let mut items = Vec::new();
        loop {
            items.push(if self.tokens.is_at_string() {
                Reserved::Name(self.tokens.string()?)
            } else if self.tokens.peek().starts_with(|it: char| it.is_ascii_digit() || it == '-') {
                Reserved::Numbers(self.range(max)?)
            } else {
                Reserved::Name(self.tokens.name()?)
            });

            if !self.tokens.accept(",") {
                self.tokens.expect(";")?;
                return Ok(items);
            }
        }
    }

    fn extension_ranges(&mut self) -> Result<ExtensionRanges, SchemaError> {
        self.tokens.advance();
        let mut ranges = vec![self.range(FIELD_NUMBER_MAX)?];
        while self.tokens.accept(",") {
            ranges.push(self.range(FIELD_NUMBER_MAX)?);
        }

        let start = self.tokens.offset();
        let options = parse_options::bracketed(&mut self.tokens)?;
        let bytes = (self.tokens.offset() - start).saturating_mul(ranges.len());
        self.shared_option_bytes = self.shared_option_bytes.saturating_add(bytes);
        if self.shared_option_bytes > TEXT_BYTES_MAX {
            return Err(self.tokens.too_large("too many extension ranges share their options"));
        }

        self.tokens.expect(";")?;
        Ok(ExtensionRanges { ranges, options })
    }

    fn range(&mut self, max: i32) -> Result<Range, SchemaError> {
        let first = self.tokens.integer()?;
        if !self.tokens.accept("to") {
            return Ok(Range { first, to: None });
        }

        let last = if self.tokens.accept("max") { max } else { self.tokens.integer()? };
        Ok(Range { first, to: Some(last) })
    }

    fn extend(&mut self) -> Result<Extend, SchemaError> {
        self.tokens.advance();
        let extendee = self.tokens.dotted_name()?;
        self.tokens.expect("{")?;

        let mut fields = Vec::new();
        while self.tokens.has_statement()? {
            fields.push(self.field()?);
        }
        Ok(Extend { extendee, fields })
    }

    fn enumeration(&mut self, visibility: Option<Visibility>) -> Result<Enum, SchemaError> {
        self.tokens.advance();
        let mut enumeration = Enum { name: self.tokens.name()?, visibility, ..Enum::default() };
        self.tokens.expect("{")?;

        while self.tokens.has_statement()? {
            let is_value = self.tokens.peek_second() == "=";
            match self.tokens.peek() {
                "option" if !is_value => {
                    enumeration.options.push(parse_options::statement(&mut self.tokens)?);
                }
                "reserved" if !is_value => enumeration.reserved.push(self.reserved(i32::MAX)?),
                _ => enumeration.values.push(self.enum_value()?),
            }
        }
        Ok(enumeration)
    }

    fn enum_value(&mut self) -> Result<EnumValue, SchemaError> {
        let name = self.tokens.name()?;
        self.tokens.expect("=")?;
        let number = self.tokens.integer()?;

        let options = parse_options::bracketed(&mut self.tokens)?;
        self.tokens.expect(";")?;
        Ok(EnumValue { name, number, options })
    }

    fn service(&mut self) -> Result<Service, SchemaError> {
        self.tokens.advance();
        let mut service = Service { name: self.tokens.name()?, ..Service::default() };
        self.tokens.expect("{")?;

        while self.tokens.has_statement()? {
            if self.tokens.peek() == "option" {
                service.options.push(parse_options::statement(&mut self.tokens)?);
            } else {
                service.methods.push(self.method()?);
            }
        }
        Ok(service)
    }

    fn method(&mut self) -> Result<Method, SchemaError> {
        self.tokens.expect("rpc")?;
        let name = self.tokens.name()?;
        let request = self.argument()?;
        self.tokens.expect("returns")?;
        let response = self.argument()?;

        let mut options = Vec::new();
        if self.tokens.accept("{") {
            while self.tokens.has_statement()? {
                options.push(parse_options::statement(&mut self.tokens)?);
            }
        } else {
            self.tokens.expect(";")?;
        }
        Ok(Method { name, request, response, options })
    }

    fn argument(&mut self) -> Result<Argument, SchemaError> {
        self.tokens.expect("(")?;
        let is_stream = self.tokens.peek_second() != ")" && self.tokens.accept("stream");
        let type_name = self.tokens.dotted_name()?;
        self.tokens.expect(")")?;
        Ok(Argument { type_name, is_stream })
    }
}
