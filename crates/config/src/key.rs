//! The definition of a config key: name, type, default, valid values, update mode and support status.
//!
//! The keys themselves are in [`crate::table`].

/// A config key definition. Table rows are constants built with the builder methods below.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The key name.
    pub name: &'static str,
    /// The value type.
    pub kind: Kind,
    /// The default value.
    pub default: KeyDefault,
    /// The allowed values.
    pub check: Check,
    /// The importance level that Kafka assigns to the key.
    pub importance: Importance,
    /// The dynamic update mode.
    pub scope: Scope,
    /// Whether Ottla supports the key.
    pub status: Status,
    /// Whether the key is hidden from DescribeConfigs unless it is set.
    pub internal: bool,
    /// A short description.
    pub doc: &'static str,
    /// Broker keys that provide the default of a topic or group key, in order of precedence.
    pub synonyms: &'static [Synonym],
}

/// The type of a config value. The discriminant is the code in DescribeConfigs responses (KIP-569).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(i8)]
pub enum Kind {
    /// `true` or `false`.
    Boolean = 1,
    /// A string.
    String = 2,
    /// A 32-bit integer.
    Int = 3,
    /// A 16-bit integer.
    Short = 4,
    /// A 64-bit integer.
    Long = 5,
    /// Floating point number.
    Double = 6,
    /// Comma-separated list.
    List = 7,
    /// Name of a Java class.
    Class = 8,
    /// A sensitive string.
    Password = 9,
}

impl Kind {
    /// The code used in DescribeConfigs responses.
    pub fn code(self) -> i8 {
        self as i8
    }

    /// The type name used in Kafka's documentation and error messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Boolean => "BOOLEAN",
            Self::String => "STRING",
            Self::Int => "INT",
            Self::Short => "SHORT",
            Self::Long => "LONG",
            Self::Double => "DOUBLE",
            Self::List => "LIST",
            Self::Class => "CLASS",
            Self::Password => "PASSWORD",
        }
    }
}

/// The default of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyDefault {
    /// There is no default; the key must be set.
    Required,
    /// The default is null.
    Null,
    /// The default is this string, parsed as the key's type.
    Text(&'static str),
}

/// A validator for a key's values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Check {
    /// Any value of the type.
    Any,
    /// At least this number.
    AtLeast(i64),
    /// An integer in this inclusive range.
    Between(i64, i64),
    /// A floating-point number in this inclusive range.
    BetweenF(f64, f64),
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// One of these strings, ignoring case.
    OneOfAnyCase(&'static [&'static str]),
    /// A non-empty string.
    NonEmpty,
    /// A list without empty entries. Duplicates are ignored.
    List {
        /// The allowed entries; if empty, any entry is allowed.
        of: &'static [&'static str],
        /// Whether the list may be empty.
        empty: bool,
    },
    /// 1 to 9, or -1.
    GzipLevel,
    /// `*`, or `partition:broker` entries.
    ThrottledReplicas,
    /// `id@host:port` entries.
    Voters,
    /// `host:port` entries.
    HostPorts,
    /// `earliest`, `latest`, or `by_duration:` followed by an ISO 8601 duration (KIP-932).
    ShareOffsetReset,
    /// `none`, or `host:port`.
    HttpListener,
    /// Empty, or `http://host:port`.
    OtlpEndpoint,
}

/// The importance level that Kafka assigns to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Importance {
    /// Important for most installations.
    High,
    /// Important for some installations.
    Medium,
    /// Important for few installations.
    Low,
}

/// The dynamic update mode of a key (KIP-226).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Static: a change requires a restart.
    ReadOnly,
    /// Can be updated dynamically for each broker.
    PerBroker,
    /// Can be updated dynamically for each broker or as a cluster-wide default.
    ClusterWide,
}

impl Scope {
    /// The name used in Kafka's documentation.
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadOnly => "read-only",
            Self::PerBroker => "per-broker",
            Self::ClusterWide => "cluster-wide",
        }
    }
}

/// Whether Ottla supports a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The key works as described.
    Used,
    /// The key is accepted but has no effect, for this reason.
    Meaningless(&'static str),
    /// The key is accepted but has no effect until this feature is implemented.
    NotYet(&'static str),
    /// The node refuses to start with a non-default value, because this feature is not supported. Keys that [only
    /// affect secure listeners](Key::is_tls_or_sasl_only) are accepted as long as no listener uses TLS or SASL.
    Refused(&'static str),
}

/// A broker key that provides the default of a topic or group key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synonym {
    /// Name of the broker key.
    pub name: &'static str,
    /// Conversion of its value to the other key's unit.
    pub convert: UnitConversion,
}

/// Conversion from a broker key's unit to a topic key's unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnitConversion {
    /// No conversion.
    Same,
    /// Hours to milliseconds.
    Hours,
    /// Minutes to milliseconds.
    Minutes,
}

pub(crate) const fn same_unit(name: &'static str) -> Synonym {
    Synonym { name, convert: UnitConversion::Same }
}

pub(crate) const fn hours(name: &'static str) -> Synonym {
    Synonym { name, convert: UnitConversion::Hours }
}

pub(crate) const fn minutes(name: &'static str) -> Synonym {
    Synonym { name, convert: UnitConversion::Minutes }
}

const fn key(name: &'static str, kind: Kind) -> Key {
    Key {
        name,
        kind,
        default: KeyDefault::Null,
        check: Check::Any,
        importance: Importance::Medium,
        scope: Scope::ReadOnly,
        status: Status::Used,
        internal: false,
        doc: "",
        synonyms: &[],
    }
}

macro_rules! starters {
    ($($name:ident $kind:ident)*) => {
        $(pub(crate) const fn $name(name: &'static str) -> Key {
            key(name, Kind::$kind)
        })*
    };
}

starters! {
    boolean Boolean string String int Int short Short long Long double Double list List
    class Class password Password
}

impl Key {
    /// Whether the key's value must be hidden.
    pub fn is_sensitive(&self) -> bool {
        matches!(self.kind, Kind::Password)
    }

    /// Whether the key only affects listeners that use TLS or SASL.
    pub fn is_tls_or_sasl_only(&self) -> bool {
        let other_keys =
            ["connections.max.reauth.ms", "delegation.token.secret.key", "security.providers"];
        let prefixes = ["ssl.", "sasl.", "ottla.ssl."];
        prefixes.iter().any(|prefix| self.name.starts_with(prefix))
            || other_keys.contains(&self.name)
    }

    /// The default as a string, if there is one.
    pub fn default_text(&self) -> Option<&'static str> {
        match self.default {
            KeyDefault::Text(text) => Some(text),
            KeyDefault::Null | KeyDefault::Required => None,
        }
    }

    pub(crate) const fn default_to(mut self, text: &'static str) -> Self {
        self.default = KeyDefault::Text(text);
        self
    }

    pub(crate) const fn default_null(mut self) -> Self {
        self.default = KeyDefault::Null;
        self
    }

    pub(crate) const fn required(mut self) -> Self {
        self.default = KeyDefault::Required;
        self
    }

    pub(crate) const fn check(mut self, check: Check) -> Self {
        self.check = check;
        self
    }

    pub(crate) const fn at_least(self, min: i64) -> Self {
        self.check(Check::AtLeast(min))
    }

    pub(crate) const fn between(self, min: i64, max: i64) -> Self {
        self.check(Check::Between(min, max))
    }

    pub(crate) const fn between_floats(self, min: f64, max: f64) -> Self {
        self.check(Check::BetweenF(min, max))
    }

    pub(crate) const fn one_of(self, values: &'static [&'static str]) -> Self {
        self.check(Check::OneOf(values))
    }

    pub(crate) const fn one_of_any_case(self, values: &'static [&'static str]) -> Self {
        self.check(Check::OneOfAnyCase(values))
    }

    pub(crate) const fn list_of(self, of: &'static [&'static str], empty: bool) -> Self {
        self.check(Check::List { of, empty })
    }

    pub(crate) const fn high_importance(mut self) -> Self {
        self.importance = Importance::High;
        self
    }

    pub(crate) const fn low_importance(mut self) -> Self {
        self.importance = Importance::Low;
        self
    }

    pub(crate) const fn internal(mut self) -> Self {
        self.internal = true;
        self
    }

    pub(crate) const fn per_broker(mut self) -> Self {
        self.scope = Scope::PerBroker;
        self
    }

    pub(crate) const fn cluster_wide(mut self) -> Self {
        self.scope = Scope::ClusterWide;
        self
    }

    pub(crate) const fn no_effect(mut self, reason: &'static str) -> Self {
        self.status = Status::Meaningless(reason);
        self
    }

    pub(crate) const fn not_implemented(mut self, feature: &'static str) -> Self {
        self.status = Status::NotYet(feature);
        self
    }

    pub(crate) const fn unsupported(mut self, feature: &'static str) -> Self {
        self.status = Status::Refused(feature);
        self
    }

    pub(crate) const fn inherits_from(mut self, synonyms: &'static [Synonym]) -> Self {
        self.synonyms = synonyms;
        self
    }

    pub(crate) const fn doc(mut self, doc: &'static str) -> Self {
        self.doc = doc;
        self
    }
}
