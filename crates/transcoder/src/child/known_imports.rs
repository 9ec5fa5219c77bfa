//! The Protobuf types that Confluent's registry has built in, so that schemas import them without a reference.
//!
//! Only their wire layout is declared here. Files that define nothing but options need no declaration.

/// The source of a file in `google/type` or `confluent/type`.
pub(super) fn source(path: &str) -> Option<String> {
    let (package, name) = path.strip_suffix(".proto")?.rsplit_once('/')?;

    let body = match package {
        "confluent/type" => confluent_type(name)?,
        "google/type" => google_message(name).or_else(|| google_enum(name))?,
        _ => return None,
    };

    let imports = ["duration", "timestamp", "wrappers"]
        .map(|it| format!("import \"google/protobuf/{it}.proto\";"));
    Some(format!(
        "syntax = \"proto3\"; package {}; {} {body}",
        package.replace('/', "."),
        imports.concat()
    ))
}

fn confluent_type(name: &str) -> Option<String> {
    match name {
        "decimal" => Some(message("Decimal", "bytes value, uint32 precision, int32 scale")),
        "variant" => Some(message("Variant", "bytes metadata, bytes value")),
        _ => None,
    }
}

fn google_message(name: &str) -> Option<String> {
    Some(match name {
        "color" => {
            message("Color", "float red, float green, float blue, google.protobuf.FloatValue alpha")
        }
        "date" => message("Date", "int32 year, int32 month, int32 day"),
        "datetime" => {
            let fields = "int32 year, int32 month, int32 day, int32 hours, int32 minutes, int32 seconds, int32 nanos, \
                google.protobuf.Duration utc_offset, TimeZone time_zone";
            message("DateTime", fields) + &message("TimeZone", "string id, string version")
        }
        "decimal" => message("Decimal", "string value"),
        "expr" => {
            message("Expr", "string expression, string title, string description, string location")
        }
        "fraction" => message("Fraction", "int64 numerator, int64 denominator"),
        "interval" => message(
            "Interval",
            "google.protobuf.Timestamp start_time, google.protobuf.Timestamp end_time",
        ),
        "latlng" => message("LatLng", "double latitude, double longitude"),
        "localized_text" => message("LocalizedText", "string text, string language_code"),
        "money" => message("Money", "string currency_code, int64 units, int32 nanos"),
        "phone_number" => format!(
            "message PhoneNumber {{ {} {} }}",
            message("ShortCode", "string region_code, string number"),
            numbered("optional string e164_number, ShortCode short_code, string extension", 1)
        ),
        "postal_address" => message(
            "PostalAddress",
            "int32 revision, string region_code, string language_code, string postal_code, string sorting_code, \
             string administrative_area, string locality, string sublocality, repeated string address_lines, \
             repeated string recipients, string organization",
        ),
        "quaternion" => message("Quaternion", "double x, double y, double z, double w"),
        "timeofday" => {
            message("TimeOfDay", "int32 hours, int32 minutes, int32 seconds, int32 nanos")
        }
        _ => return None,
    })
}

fn google_enum(name: &str) -> Option<String> {
    let (name, values) = match name {
        "calendar_period" => (
            "CalendarPeriod",
            "CALENDAR_PERIOD_UNSPECIFIED, DAY, WEEK, FORTNIGHT, MONTH, QUARTER, HALF, YEAR",
        ),
        "dayofweek" => (
            "DayOfWeek",
            "DAY_OF_WEEK_UNSPECIFIED, MONDAY, TUESDAY, WEDNESDAY, THURSDAY, FRIDAY, SATURDAY, SUNDAY",
        ),
        "month" => (
            "Month",
            "MONTH_UNSPECIFIED, JANUARY, FEBRUARY, MARCH, APRIL, MAY, JUNE, JULY, AUGUST, SEPTEMBER, OCTOBER, \
             NOVEMBER, DECEMBER",
        ),
        _ => return None,
    };
    Some(format!("enum {name} {{ {} }}", numbered(values, 0)))
}

fn message(name: &str, fields: &str) -> String {
    format!("message {name} {{ {} }}", numbered(fields, 1))
}

/// Gives the comma-separated declarations consecutive numbers.
fn numbered(declarations: &str, first: u32) -> String {
    declarations
        .split(',')
        .zip(first..)
        .map(|(declaration, number)| format!("{declaration} = {number};"))
        .collect()
}
