//! Checks the example in `docs/formats/transactions.md`: the record of an open transaction.

use ottla_testkit::{FieldEncoding, check_example, hex_dump};
use ottla_txn::{TransactionVersion, TxnConfig};

use crate::harness::{Harness, add_partitions_request};

use FieldEncoding::{CompactString, Int, String, Uvarint};

#[test]
fn documented_example_matches_an_open_transaction_record() {
    let mut harness = Harness::new(TxnConfig::default());
    let producer = harness.init_producer();
    harness.call(add_partitions_request(producer, &["orders-0"], TransactionVersion::V2));
    let record = harness.records.last().expect("a record");
    let key = hex_dump(&record.key, &[("version", Int(2)), ("transactional.id", String)]);
    let fields = [
        ("version", Int(2)),
        ("producerId", Int(8)),
        ("producerEpoch", Int(2)),
        ("transactionTimeoutMs", Int(4)),
        ("transactionStatus", Int(1)),
        ("topics, plus one", Uvarint),
        ("topic", CompactString),
        ("partitions, plus one", Uvarint),
        ("partition", Int(4)),
        ("tagged fields of the topic", Uvarint),
        ("transactionLastUpdateTimestampMs", Int(8)),
        ("transactionStartTimestampMs", Int(8)),
        ("tagged fields", Uvarint),
        ("tag", Uvarint),
        ("length", Uvarint),
        ("previousProducerId", Int(8)),
        ("tag", Uvarint),
        ("length", Uvarint),
        ("clientTransactionVersion", Int(2)),
    ];
    let value = hex_dump(record.value.as_ref().expect("a value"), &fields);
    check_example("transactions.md", "transaction", &format!("key\n{key}\nvalue\n{value}"));
}
