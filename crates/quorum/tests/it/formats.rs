//! The examples in `docs/formats/quorum.md`: a sole voter's files after its first start.

use ottla_quorum::{PeerHello, PeerMessage};
use ottla_testkit::{FieldEncoding, check_example, hex_dump};

use crate::node::{TestNode, static_voters};

use FieldEncoding::{Bytes, Int, Text};

#[test]
fn documented_examples_match_files_of_new_node() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start");
    let state = node.files.state.unwrap();
    let fields = [
        ("magic", Text(8)),
        ("format", Int(4)),
        ("generation", Int(8)),
        ("term", Int(8)),
        ("vote", Int(8)),
        ("own", Int(8)),
        ("trimmed index", Int(8)),
        ("trimmed term", Int(8)),
        ("trimmed end offset", Int(8)),
        ("trimmed epoch", Int(4)),
        ("replicas", Int(4)),
        ("raft id", Int(8)),
        ("node id", Int(4)),
        ("directory id", Bytes(16)),
        ("CRC", Bytes(4)),
    ];
    check_example("quorum.md", "state", &hex_dump(&state, &fields));

    let wal = node.files.wal.unwrap();
    let header =
        [("magic", Text(8)), ("format", Int(4)), ("generation", Int(8)), ("CRC", Bytes(4))];
    let record = [
        ("length", Int(4)),
        ("CRC", Bytes(4)),
        ("write", Int(8)),
        ("left", Int(4)),
        ("index", Int(8)),
        ("term", Int(8)),
        ("base offset", Int(8)),
        ("kind", Int(1)),
        ("raft id", Int(8)),
    ];
    // The first record has no batch; the second has the epoch's first batch.
    let fixed = 24 + 2 * 53;
    let batch = [("batch", Bytes(wal.len() - fixed))];
    let fields = [&header[..], &record, &record, &batch].concat();
    check_example("quorum.md", "wal", &hex_dump(&wal, &fields));
}

/// `sent` is a message as release 0.1.0 encodes it. Each field's value is its tag number.
#[test]
fn version_1_messages_stay_wire_compatible() {
    let sent: &[u8] = b"\x0a\x011\x10\x02\x18\x03\x22\x014\x28\x05\x30\x06\x38\x07\x40\x08\x48\x09\x50\x0a\x58\x0b\x60\x01\x68\x0d\
        \x72\x0b\x08\x01\x10\x02\x18\x03\x20\x04\x2a\x015\
        \x7a\x14\x08\x01\x10\x02\x18\x03\x20\x04\x2a\x01\x05\x32\x07\x08\x01\x10\x02\x1a\x013\x80\x01\x01";
    let message = PeerMessage::parse(sent.into()).unwrap();
    let expected = "PeerMessage { cluster_id: '1', from: 2, from_node: 3, from_directory: b'4', to: 5, kind: 6, term: 7, \
        log_term: 8, index: 9, commit: 10, commit_term: 11, reject: true, reject_hint: 13, \
        entries: [PeerEntry { index: 1, term: 2, added: 3, removed: 4, batch: b'5' }], \
        snapshot: Some(PeerSnapshot { index: 1, term: 2, end: 3, epoch: 4, voters: [5], \
        ids: [PeerId { id: 1, node: 2, directory: b'3' }] }), transfer: true }";
    assert_eq!(format!("{message:?}").replace('"', "'"), expected);
    assert_eq!(message.encode(), sent);
    // An unknown field (99) from a later release is skipped.
    assert_eq!(PeerMessage::parse([sent, b"\x98\x06\x01"].concat().into()).unwrap(), message);

    let sent: &[u8] = b"\x0a\x011\x10\x02\x1a\x013\x22\x08\x0a\x011\x12\x012\x18\x03";
    let hello = PeerHello::parse(sent.into()).unwrap();
    let expected = "PeerHello { cluster_id: '1', node: 2, directory: b'3', \
        endpoints: [PeerEndpoint { name: '1', host: '2', port: 3 }] }";
    assert_eq!(format!("{hello:?}").replace('"', "'"), expected);
    assert_eq!(hello.encode(), sent);
}
