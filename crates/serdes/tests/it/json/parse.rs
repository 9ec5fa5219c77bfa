//! Parsing, references and the stored text.

use ottla_serdes::{Origin, Policy};

use super::{assert_mentions, compare, expand, parse, rows, try_parse, validate};

#[test]
fn values_are_rendered_as_jackson_writes_them() {
    let table = r"
        { 'b' : 1 , 'a' : [ true , null ] } | {'b':1,'a':[true,null]}
        {'a':1,'b':2,'\u0061':3} | {'a':3,'b':2}
        [0,-0,-0.0,1.0,1.50,100,0.000001] | [0,0,0.0,1.0,1.50,100,0.000001]
        [1e3,1.5E3,1.0e1,12e-1,1e0,-25e-9] | [1E+3,1.5E+3,10,1.2,1,-2.5E-8]
        [0.0000001,1e-6,0e5,0.0000000,0.00120] | [1E-7,0.000001,0E+5,0E-7,0.00120]
        123456789012345678901234567890123456789012 | 123456789012345678901234567890123456789012
        0.10000000000000000000000000000000000001 | 0.10000000000000000000000000000000000001
        1e999999999 | 1E+999999999
        '\/\u00e9\ud83d\ude00\u001f\u0008\n\\' | '/é😀\u001F\b\n\\'
    ";

    for [value, expected] in rows(table) {
        let rendered = parse(&format!("{{'default':{value}}}")).render();

        assert_eq!(rendered, expand(&format!("{{'default':{expected}}}")));
        assert_eq!(parse(&rendered).render(), rendered);
    }
}

#[test]
fn normalization_sorts_keys_by_utf16_and_keeps_arrays() {
    let schema = parse(
        "{'title':'Order','required':['b','a'],'default':{'\u{ff5e}':1.0,'😀':[{'y':1,'x':2}]}}",
    );
    let sorted =
        "{'default':{'😀':[{'x':2,'y':1}],'\u{ff5e}':1.0},'required':['b','a'],'title':'Order'}";

    assert_eq!(schema.normalize(), expand(sorted));
    assert_eq!(schema.record_name(&[]), Some("Order"));
    assert_eq!(parse(" true ").render(), "true");
    assert_eq!(parse("{}").record_name(&[]), None);
}

#[test]
fn invalid_json_and_unresolvable_references_are_always_errors() {
    let table = r"
        {'a':1,} | expected a property name at byte 7
        {} {} | text follows the value at byte 3
        {'a':01} | expected a comma
        {'a':NaN} | expected a value
        {'a':1e9999999999} | too many digits
        {'a':'\ud800'} | unpaired surrogate
        [] | at #: a schema must be an object or a boolean
        {'items':{'$ref':'#/definitions/a'}} | at #/items/$ref: '#/definitions/a' is neither in this schema
        {'$ref':'https://schemas.invalid/a.json'} | nothing is fetched
        {'$ref':'file:///no/such/schema.json'} | nothing is fetched
        {'$ref':'#missing'} | nothing is fetched
        {'title':'a','$ref':'#/title'} | is not a schema
        {'$ref':'#'} | at #: its $ref leads back to itself
        {'not':{'$ref':'#/a'},'a':{'$ref':'#/b'},'b':{'$ref':'#/a'}} | leads back to itself
    ";

    for [text, expected] in rows(table) {
        for origin in [Origin::New, Origin::Stored] {
            assert_mentions(&try_parse(text, &[], origin).expect_err(text).to_string(), expected);
        }
    }
}

#[test]
fn malformed_keywords_are_errors_when_new_and_fail_closed_when_stored() {
    let table = r"
        {'type':'text'} | at #/type: expected null, boolean
        {'type':['string',1]} | at #/type/1:
        {'properties':{'a/b':3}} | at #/properties/a~1b: expected a schema
        {'required':true} | at #/required: expected an array
        {'minLength':-1} | expected an integer of at least 0
        {'maxItems':1.5} | expected an integer of at least 0
        {'multipleOf':0} | expected a number above 0
        {'exclusiveMinimum':true} | expected a number
        @4{'exclusiveMinimum':1} | expected true or false
        @2020{'items':[{}]} | at #/items: expected a schema
        {'anyOf':{}} | expected an array
        {'pattern':'(a'} | unmatched (
        {'pattern':'a)'} | unmatched )
        {'pattern':'[z-a]'} | reversed range
        {'pattern':'a{2,1}'} | reversed repetition count
        {'patternProperties':{'*':{}}} | at #/patternProperties/*: the pattern has a quantifier
    ";

    for [text, expected] in rows(table) {
        let error = try_parse(text, &[], Origin::New).expect_err(text);
        assert_mentions(&error.to_string(), expected);

        let stored = try_parse(text, &[], Origin::Stored).unwrap();
        assert_mentions(&validate(&stored, "1").unwrap_err().to_string(), "cannot be validated");
        assert_mentions(&compare(&stored, &stored, Policy::Strict).warnings[0], "not compared");
    }
}

#[test]
fn malformed_annotations_do_not_affect_a_stored_schema() {
    for text in ["{'title':1}", "{'format':[]}", "@2020{'$defs':{'unused':{'type':1}}}"] {
        assert!(try_parse(text, &[], Origin::New).is_err(), "{text}");
        assert_eq!(validate(&try_parse(text, &[], Origin::Stored).unwrap(), "1"), Ok(()));
    }
}

/// Each schema must resolve to the one that accepts only `7`.
#[test]
fn references_resolve_to_pointers_anchors_ids_and_imports() {
    let imports = [
        ["seven.json", "{'enum':[7]}"],
        [
            "lib/all.json",
            "{'definitions':{'a':{'$ref':'seven.json'},'b':{'$ref':'#/definitions/a'}}}",
        ],
        ["by-name", "@2020{'$id':'urn:example:by-id','$defs':{'a':{'$anchor':'x','const':7}}}"],
        ["https://schemas.invalid/v1/seven", "{'enum':[7]}"],
    ];
    let table = r"
        {'$ref':'#/definitions/a~1b%20~0','definitions':{'a/b ~':{'const':7}}}
        {'$ref':'#/$defs/a','definitions':{'a':{'const':7}}}
        {'$ref':'#/x/1','x':[false,{'const':7}]}
        {'$ref':'#a','definitions':{'a':{'$id':'#a','const':7}}}
        @4{'$ref':'#a','definitions':{'a':{'id':'#a','enum':[7]}}}
        {'$id':'http://h.invalid/a/b','allOf':[{'$ref':'../c'}],'definitions':{'c':{'$id':'/c','const':7}}}
        {'$ref':'#/definitions/a','definitions':{'a':{'$id':'a','allOf':[{'$ref':'#/x'}],'x':{'const':7}}},'x':false}
        {'$ref':'seven.json'}
        {'$ref':'./seven.json#'}
        {'$id':'https://h.invalid/root.json','$ref':'https://h.invalid/seven.json'}
        {'$id':'https://schemas.invalid/v1/root','$ref':'seven'}
        {'$ref':'lib/all.json#/definitions/b'}
        {'$ref':'by-name#x'}
        {'$ref':'urn:example:by-id#/$defs/a'}
    ";

    for [text] in rows(table) {
        let schema = try_parse(text, &imports, Origin::New).expect(text);

        assert_eq!(validate(&schema, "7"), Ok(()), "{text}");
        assert!(validate(&schema, "8").is_err(), "{text}");
    }
}

#[test]
fn errors_in_an_import_name_it() {
    for [import, expected] in [
        ["{", "the referenced schema 'a.json' is not valid JSON"],
        ["{'not':{'$ref':'b.json'}}", "at #/not/$ref of 'a.json'"],
    ] {
        let error = try_parse("{'$ref':'a.json'}", &[["a.json", import]], Origin::New).unwrap_err();
        assert_mentions(&error.to_string(), expected);
    }
}
