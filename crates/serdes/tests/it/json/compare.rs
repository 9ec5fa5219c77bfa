//! Compatibility verdicts and messages. A row is the writer, the reader, and a part of the message.

use ottla_serdes::{Origin, Policy};

use super::{assert_mentions, compare, parse, rows, try_parse};

const COMPATIBLE: &str = r"
    {'type':'integer'} | {'type':'number'}
    {'type':'string','title':'a','default':'a'} | {'type':'string','title':'b','$id':'c'}
    {'type':'string'} | {'type':['null','string']}
    {'type':'array'} | true
    false | {'type':'array'}
    {'type':'string','minLength':2,'maxLength':3,'pattern':'a','format':'uri'} | {'type':'string','minLength':1,'maxLength':4}
    {'minimum':1,'exclusiveMaximum':5,'multipleOf':0.3} | {'minimum':1.0,'exclusiveMaximum':6,'multipleOf':0.1}
    {'enum':[1,{'a':1,'b':2}]} | {'enum':[{'b':2,'a':1.0},2,1]}
    {'type':'string','enum':['a']} | {'type':'string','enum':['a','b']}
    {'type':'string','enum':['a']} | {'type':'string'}
    {'additionalProperties':false} | {'properties':{'a':{'type':'null'}},'additionalProperties':false}
    {'type':'object'} | {'type':'object','properties':{'a':{'description':'any'}}}
    {'additionalProperties':{'type':'integer'}} | {'properties':{'a':{'type':'number'}}}
    {'patternProperties':{'^a':{'type':'integer'}}} | {'properties':{'ab':{'type':'number'}}}
    {'type':'object','properties':{'a':{'type':'null'}},'required':['a']} | {'type':'object'}
    {'properties':{'a':false},'additionalProperties':false} | {'additionalProperties':false}
    {'dependencies':{'a':['b','c'],'d':{'minProperties':3}}} | {'dependencies':{'a':['b'],'d':{'minProperties':2}}}
    @2020{'unevaluatedProperties':false} | @2020{'properties':{'a':{'type':'null'}},'unevaluatedProperties':false}
    {'items':[{'type':'null'}],'additionalItems':false} | @2020{'prefixItems':[{'type':'null'},{'type':'string'}],'items':false}
    {'items':{'type':'integer'},'uniqueItems':true} | {'items':{'type':'number'}}
    {'oneOf':[{'type':'null'},{'type':'string'}]} | {'oneOf':[{'type':'string'},{'type':'array'},{'type':'null'}]}
    {'anyOf':[{'type':'integer'},{'type':'number'}]} | {'anyOf':[{'type':'number'},{'type':'integer'}]}
    {'anyOf':[{'type':'null'},{'type':'null'}]} | {'anyOf':[{'type':'null'}]}
    {'allOf':[{'minimum':1},{'maximum':2}]} | {'allOf':[{'maximum':3}]}
    {'not':{'type':'number'}} | {'not':{'type':'integer'}}
    {'if':{'const':1},'then':{'minimum':1}} | {'if':{'const':1},'then':{'minimum':0}}
    {'items':{'$ref':'#'},'maxItems':1} | {'items':{'items':{'$ref':'#'},'maxItems':3},'maxItems':2}
    {'type':'null'} | {'$ref':'#/a','a':{'$ref':'#/b'},'b':{'type':'null'}}
";

const INCOMPATIBLE: &str = r"
    {'type':'number'} | {'type':'integer'} | at $: the reader has type integer, but the writer has type number
    {} | {'type':'null'} | the writer has no constraints
    {'type':['null','string']} | {'type':'string'} | the writer has type null or string
    {'type':['null','string','array']} | {'type':['null','string']} | which is narrower than the writer's type null or string or array
    {'type':'string'} | {'type':'string','enum':['a']} | the reader has type string with enum
    {'type':'string'} | {'type':['null','string'],'maxLength':3} | the reader has maxLength 3, but the writer has none
    {'pattern':'a'} | {'pattern':'a|b'} | pattern 'a|b', but the writer has 'a'
    {'maximum':9007199254740993} | {'maximum':9007199254740992} | maximum 9007199254740992
    {'exclusiveMinimum':-2} | {'exclusiveMinimum':-1} | exclusiveMinimum -1
    {'multipleOf':2} | {'multipleOf':4} | multipleOf 4
    {'const':'a'} | {'const':'b'} | const does not allow the writer's value 'a'
    {'type':'string','enum':['a','b']} | {'type':'string','enum':['a']} | enum does not allow the writer's value 'b'
    {'properties':{'a':{}}} | {'properties':{'a':{}},'required':['a']} | give it a default
    {'additionalProperties':false} | {'properties':{'a':{}},'required':['a']} | requires the property 'a' without a default
    {'additionalProperties':{'type':'null'}} | {'properties':{'a b':{'type':'array'}}} | at $['a b']:
    {'properties':{'a':{'items':{'type':'null'}}}} | {'properties':{'a':{'items':false}}} | at $.a[*]:
    {'type':'object'} | {'type':'object','dependencies':{'a':['b']}} | only the reader requires 'b' if 'a'
    {'type':'object'} | {'type':'object','dependencies':{'a':{}}} | a schema that depends on 'a'
    {'minProperties':1} | {'minProperties':2} | minProperties 2
    {'patternProperties':{'a(?=b)':{}}} | {'properties':{'c':{}}} | cannot be matched against the pattern
    {'type':'array'} | {'type':'array','uniqueItems':true} | uniqueItems
    {'type':'array'} | {'type':'array','items':{'type':'null'}} | one schema for all items
    {'items':[{}]} | {'items':[{},{'type':'null'}]} | constrains item 1
    {'items':[{}],'additionalItems':false} | {'items':[],'additionalItems':false} | lacks the writer's item 0
    {'items':[{}]} | {'items':[{}],'additionalItems':false} | restricts additionalItems
    @2020{'type':'array'} | @2020{'type':'array','unevaluatedItems':false} | restricts unevaluatedItems
    @2020{'type':'array'} | @2020{'type':'array','contains':{}} | minContains 1
    {'oneOf':[{'const':1},{'const':2}]} | {'oneOf':[{'const':2}]} | oneOf of 1, which is narrower than the writer's oneOf of 2
    {'anyOf':[{'const':1},{'const':2}]} | {'oneOf':[{'const':1},{'const':2}]} | the reader has oneOf, but the writer has anyOf
    {'allOf':[{'minimum':1}]} | {'allOf':[{'minimum':1},{'maximum':2}]} | allOf of 2, which is narrower
    {'anyOf':[{'const':1},{'const':2}]} | {'anyOf':[{},{'type':'null'}]} | branch 1 (const) has no compatible counterpart
    {'not':{'type':'integer'}} | {'not':{'type':'number'}} | the reader's not excludes
";

const ONLY_LENIENT: &str = r"
    {'type':'object'} | {'type':'object','properties':{'age':{'type':'integer'}}} | may contain {'age': 'text'}, which the reader rejects; set compatibilityPolicy=LENIENT
    {'type':'object'} | {'type':'object','properties':{'a':{'type':['string','number']}}} | may contain {'a': null}
    {'type':'object'} | {'type':'object','properties':{'a':{'pattern':'a(?=b)'}}} | may have any value there
    {'required':[]} | {'properties':{'a':{'type':'null','default':null}},'required':['a']} | adds the property 'a'
    {'properties':{'a':{}},'additionalProperties':false} | {'additionalProperties':false} | lacks the writer's property 'a', and its content model is closed
    {'type':'object'} | {'type':'object','additionalProperties':false} | restricts additionalProperties
    @2020{'unevaluatedProperties':true} | @2020{'unevaluatedProperties':false} | restricts unevaluatedProperties
";

const WARNED: &str = r"
    {'type':'string','format':'date'} | {'type':'string','format':'time'} | the reader's format is 'time', but the writer's is 'date'
    {'properties':{'a':{}}} | {'properties':{'a':{'default':1}},'required':['a']} | applies defaults
    {'additionalProperties':false} | {'properties':{'a':{'default':1}},'required':['a']} | applies defaults
    {'type':'object'} | {'type':'object','required':['a']} | requires the property 'a'
    {'items':{'minLength':1}} | {'items':{'type':'string'}} | at $[*]: the reader requires type string
    {'if':{'const':1},'then':false} | {'if':{'const':2},'then':false} | another if
    {'if':{'const':1}} | {'if':{'const':1},'else':false} | adds or narrows else
    {'type':'array'} | {'type':'array','contains':{}} | adds or narrows contains
    {'propertyNames':{'maxLength':2}} | {'propertyNames':{'maxLength':1}} | narrows propertyNames
    {'patternProperties':{'a':{}}} | {'patternProperties':{'a':false}} | narrows patternProperties
    {'patternProperties':{'a':{}},'additionalProperties':false} | {'additionalProperties':false} | lacks the writer's patternProperties 'a'
    {'patternProperties':{'a':{}}} | {'properties':{'b':false}} | adds the property 'b'
    {'additionalItems':false} | {'items':[false]} | no effect without a tuple
    @4{'maximum':1} | @4{'maximum':1,'exclusiveMaximum':true} | maximum is exclusive
    {'type':'integer'} | {'oneOf':[{'type':'integer'},{'type':'number'}]} | several branches
    {'oneOf':[{'type':'null'}]} | {'oneOf':[{'type':'null'},{}]} | several branches
    {'not':{'type':'object','required':['a']}} | {'not':{'type':'object'}} | under not or if
    true | @2020{'$dynamicAnchor':'a','$defs':{'b':{'$id':'b','$dynamicAnchor':'a'}}} | as if they were static
    {'type':'string','connect.type':'bytes'} | {'type':'number','connect.type':'bytes'} | connect.type bytes
";

#[test]
fn loosened_schemas_are_compatible_without_warnings() {
    for [writer, reader] in rows(COMPATIBLE) {
        for policy in [Policy::Strict, Policy::Lenient] {
            let comparison = compare(&parse(reader), &parse(writer), policy);
            assert_eq!(comparison, Default::default(), "{writer} to {reader}");
        }
    }
}

#[test]
fn narrowed_schemas_are_incompatible_under_both_policies() {
    for [writer, reader, expected] in rows(INCOMPATIBLE) {
        for policy in [Policy::Strict, Policy::Lenient] {
            let comparison = compare(&parse(reader), &parse(writer), policy);
            assert_mentions(&comparison.problems.join("\n"), expected);
        }
    }
}

#[test]
fn lenient_policy_allows_changes_of_the_content_model() {
    for [writer, reader, expected] in rows(ONLY_LENIENT) {
        let [writer, reader] = [writer, reader].map(parse);

        assert_mentions(&compare(&reader, &writer, Policy::Strict).problems.join("\n"), expected);
        assert!(compare(&reader, &writer, Policy::Lenient).is_compatible(), "{expected}");
    }
}

#[test]
fn unsound_changes_that_confluent_accepts_have_warnings() {
    for [writer, reader, expected] in rows(WARNED) {
        let comparison = compare(&parse(reader), &parse(writer), Policy::Strict);

        assert!(comparison.is_compatible(), "{comparison:?}");
        assert_mentions(&comparison.warnings.join("\n"), expected);
    }
}

/// The pair of `b`s first appears compatible, while that of the `a`s is still being checked.
#[test]
fn verdict_that_relied_on_a_failed_cycle_is_revised() {
    let schema = |limit: u32, spare: &str| {
        parse(&format!(
            "{{'properties':{{'first':{{'anyOf':[{{'$ref':'#/a'}}{spare}]}},'second':{{'$ref':'#/b'}}}},
              'a':{{'items':{{'$ref':'#/b'}},'maxItems':{limit}}},'b':{{'items':{{'$ref':'#/a'}}}}}}"
        ))
    };

    let comparison = compare(&schema(1, ",{}"), &schema(2, ""), Policy::Strict);
    assert_eq!(
        comparison.problems,
        ["at $.second[*]: the reader has maxItems 1, but the writer has 2"]
    );
}

#[test]
fn change_inside_an_import_is_found() {
    let with_import = |import| {
        try_parse("{'properties':{'id':{'$ref':'id'}}}", &[["id", import]], Origin::New).unwrap()
    };
    let integer = with_import("{'type':'integer'}");
    let number = with_import("{'type':'number'}");

    assert!(compare(&number, &integer, Policy::Strict).is_compatible());
    assert_mentions(&compare(&integer, &number, Policy::Strict).problems[0], "at $.id:");
}
