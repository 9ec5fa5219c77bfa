//! What a standby accepts from a leader, and when it has caught up.

use bytes::Bytes;
use ottla_quorum::{
    FetchOutcome, MetadataFetchResponse, ObserverAction, OffsetAndEpoch, QuorumState, SnapshotId,
    Standby,
};
use ottla_types::{LeaderEpoch, NodeId, Offset};

const END: OffsetAndEpoch = OffsetAndEpoch { end: Offset(10), epoch: LeaderEpoch(3) };

fn standby() -> Standby {
    Standby::new(
        NodeId(1),
        QuorumState { epoch: END.epoch, leader: None, voted: None, voters: Vec::new() },
    )
}

fn response(epoch: LeaderEpoch, high_watermark: u64, news: FetchOutcome) -> MetadataFetchResponse {
    MetadataFetchResponse {
        epoch,
        leader: Some(NodeId(2)),
        high_watermark: Some(Offset(high_watermark)),
        news,
    }
}

#[test]
fn leader_is_confirmed_only_once_its_high_watermark_is_reached() {
    let mut standby = standby();
    for (high_watermark, confirmed) in [(11, None), (10, Some(NodeId(2)))] {
        let empty = response(END.epoch, high_watermark, FetchOutcome::Records(Bytes::new()));
        standby.handle_response(END, empty).unwrap();
        assert_eq!(standby.confirmed_leader(), confirmed);
    }
}

#[test]
fn snapshot_of_a_recovered_quorum_is_not_fetched() {
    let (mut standby, id) =
        (standby(), SnapshotId { end: END.end, epoch: END.epoch }.after_recovery().unwrap());
    let action =
        standby.handle_response(END, response(id.epoch, id.end.0, FetchOutcome::Snapshot(id)));
    assert_eq!((action, standby.election().epoch), (Ok(ObserverAction::Pause), END.epoch));
}
