//! Payload validation.

use ottla_serdes::{Budget, PayloadError};
use serde_json::json;

use super::{assert_mentions, parse, rows, validate};

/// The schema, a valid payload, an invalid one, and a part of the message.
const CASES: &str = r"
    {'type':['null','integer']} | 1.0e1 | 1.5 | at $: the type must be null or integer
    @4{'type':'integer'} | 1 | 1.0 | must be integer
    @4{'const':1,'minimum':2,'exclusiveMinimum':true} | 3 | 2 | minimum 2
    {'const':{'a':[1,'é'],'b':0}} | {'b':-0.0,'a':[10e-1,'\u00e9']} | {'b':false,'a':[1,'é']} | not allowed by const
    {'enum':['1',null]} | null | 1 | not allowed by enum
    {'maximum':18446744073709551616} | 18446744073709551616.0 | 18446744073709551617 | maximum
    {'exclusiveMinimum':-0.5} | -0.49 | -5e-1 | exclusiveMinimum -0.5
    {'multipleOf':0.01} | 19.99 | 19.991 | multipleOf 0.01
    {'multipleOf':1024} | 1e999999999 | 1e9 | multipleOf
    {'maxLength':1,'format':'email'} | '\ud83d\ude00' | 'ab' | maxLength 1
    {'items':{'items':{'type':'null'}}} | [[null]] | [[],[null,1]] | at $[1][1]:
    {'items':[{}],'additionalItems':false} | [1] | [1,2] | at $[1]: the schema allows no value
    {'additionalItems':false,'minItems':1} | [1] | [] | minItems 1
    @2020{'prefixItems':[{}],'items':{'type':'null'}} | [1,null] | [1,2] | at $[1]:
    {'uniqueItems':true} | [1,'1',[1],true] | [{'a':1,'b':2},0,{'b':2.0,'a':1}] | uniqueItems
    @6{'contains':{'const':1},'if':true,'then':false} | [0,1] | [0] | no item matches
    @2019{'contains':{'const':1},'minContains':0,'maxContains':1} | [] | [1,1] | maxContains 1
    {'required':['a','b']} | {'b':1,'\u0061':1} | {'a':1,'c':1} | the required property 'b' is missing
    {'properties':{'a':{}},'patternProperties':{'^x':{}},'additionalProperties':false} | {'a':1,'xy':1} | {'yx':1} | additionalProperties is false
    {'properties':{'a':{'additionalProperties':{'type':'null'}}}} | {'a':{'b':null}} | {'a':{'b':1}} | at $.a.*:
    {'propertyNames':{'maxLength':1}} | {'a':1} | {'ab':1} | propertyNames
    {'maxProperties':1} | {'a':1} | {'a':1,'b':1} | maxProperties 1
    {'dependencies':{'a':['b']}} | {'b':1} | {'a':1} | the property 'a' requires 'b'
    @2019{'dependentSchemas':{'a':{'required':['b']}}} | {'a':1,'b':1} | {'a':1} | 'b' is missing
    {'allOf':[{'minimum':1},{'maximum':2}]} | 2 | 3 | maximum 2
    {'anyOf':[{'type':'null'},{'type':'string'}]} | 'a' | 1 | no branch of anyOf
    {'oneOf':[{'type':'null'},{'items':{'minimum':1}}]} | [1] | [0] | at $[0]: the number violates minimum 1
    {'oneOf':[{'minimum':1},{'maximum':2}]} | 3 | 2 | several branches of oneOf
    {'oneOf':[{'properties':{'kind':{'const':1}}},{'required':['a']}]} | {'kind':1} | {'kind':2} | 'a' is missing
    {'not':{'type':'null'}} | 1 | null | under not
    {'if':{'minimum':0},'then':{'multipleOf':2},'else':{'multipleOf':3}} | -3 | 3 | multipleOf 2
    {'$ref':'#/a','a':{'minimum':1},'maximum':1} | 2 | 0 | minimum 1
    @2019{'$ref':'#/a','a':{'minimum':1},'maximum':1} | 1 | 2 | maximum 1
    {'$ref':'http://json-schema.org/draft-07/schema#'} | {'type':'null'} | 1 | must be object or boolean
    @2020{'anyOf':[{'properties':{'a':{'const':1}}},{'properties':{'b':{}}}],'unevaluatedProperties':false} | {'a':1,'b':1} | {'a':2,'b':1} | unevaluatedProperties is false
    @2020{'properties':{'a':{}},'allOf':[{'unevaluatedProperties':false}]} | {} | {'a':1} | unevaluatedProperties
    @2020{'allOf':[{'prefixItems':[{}]}],'contains':{'const':1},'unevaluatedItems':false} | [0,1] | [0,1,2] | at $[2]:
    @2020{'$ref':'list','$defs':{'a':{'$dynamicAnchor':'item','type':'null'},'b':{'$id':'list','items':{'$dynamicRef':'#item'},'$defs':{'a':{'$dynamicAnchor':'item'}}}}} | [null] | [1] | must be null
    @2019{'$recursiveAnchor':true,'$ref':'tree','maxItems':1,'$defs':{'a':{'$id':'tree','$recursiveAnchor':true,'items':{'$recursiveRef':'#'}}}} | [[1]] | [[1,2]] | at $[0]: the value violates maxItems
    true | [ 1 , {} ] | [1,] | not valid JSON: expected a value at byte 3
    true | 1 | 1 2 | text follows the value
    true | [{'a':1},{'a':1}] | [{'a':1,'\u0061':2}] | occurs twice in the object at byte 1
";

#[test]
fn each_keyword_accepts_and_rejects() {
    for [text, valid, invalid, expected] in rows(CASES) {
        let schema = parse(text);

        assert_eq!(validate(&schema, valid), Ok(()), "{text}");
        assert_mentions(&validate(&schema, invalid).expect_err(text).to_string(), expected);
    }
}

#[test]
fn patterns_follow_ecma_262() {
    for [pattern, matching, other] in [
        ["b", "abc", "ac"],
        [r"^[\p{L} ]{2,9999}$", "é é", "é"],
        [r"^.{1,2}$", "😀😀", "abc"],
        [r"^\d{2,}$", "123", "12a"],
        [r"^\d+$", "42", "٤٢"],
        [r"^a$", "a", "a\n"],
        [r"^\w\W\s\S$", "_é\u{feff}a", "éé a"],
        [r"^.$", "😀", "\u{2028}"],
        [r"^[\w-.]+$", "a-b.c", "a,b"],
        [r"^[[a&&b~~-]+$", "[&~-", "c"],
        [r"^[^]$|[]", "\n", "ab"],
        [r"^[^\D1][\b]$", "2\u{8}", "1\u{8}"],
        [r"^a{,2}}]\/\<$", "a{,2}}]/<", "aa"],
        [r"^(?<year>\d{2}){1,2}?(?:-|_)$", "2027-", "202-"],
        [r"\bb\B", "ébc", "abc"],
        [r"^\x41\u0042\u{43}\ud83d\ude00\cJ\0$", "ABC😀\n\0", "ABC"],
        [r"^\p{Lu}\P{L}$", "É1", "é1"],
        [r"(?i)^a[b-c][^d]$", "ACe", "AcD"],
        [r"^(?!tmp)(?=.*\d)\w{3,}$", "ab1", "tmp1"],
        [r"^(?=.*\d)(?=.*[a-z])", "1a", "11"],
    ] {
        let schema = parse(&json!({ "pattern": pattern }).to_string());
        assert_eq!(validate(&schema, &json!(matching).to_string()), Ok(()), "{pattern}");

        let error = validate(&schema, &json!(other).to_string()).expect_err(pattern);
        assert_mentions(&error.to_string(), "does not match the pattern");
    }
}

#[test]
fn unsupported_patterns_register_and_fail_closed() {
    for pattern in
        [r"a(?=b)", r"(?<!a)b", r"^(?!a)b|c", r"(a)\1", r"a++", r"\p{Nope}", r"(a{999}){999}"]
    {
        let negated = json!({ "not": { "type": "string", "pattern": pattern } });
        let schema = parse(&negated.to_string());

        assert_eq!(validate(&schema, "1"), Ok(()));
        assert_mentions(
            &validate(&schema, "'x'").expect_err(pattern).to_string(),
            "is unsupported",
        );
    }
}

#[test]
fn messages_never_quote_the_payload() {
    let schemas = [
        "{'additionalProperties':false}",
        "{'additionalProperties':{'enum':[1]}}",
        "{'patternProperties':{'.':{'pattern':'^$'}}}",
        "{'propertyNames':{'const':'a'}}",
    ];

    for schema in schemas.map(parse) {
        for payload in ["{'secret':'secret'}", "{'secret':1,'secret':1}", "{'a':secret}"] {
            assert!(!validate(&schema, payload).unwrap_err().to_string().contains("secret"));
        }
    }
}

#[test]
fn empty_and_non_utf8_payloads_are_invalid() {
    for payload in [&b""[..], b"\"\xff\"", b"\"\x01\""] {
        let outcome = parse("true").validate(&[], payload, &mut Budget::for_payload(payload.len()));
        assert!(matches!(outcome, Err(PayloadError::Invalid(_))), "{payload:?}");
    }
}
