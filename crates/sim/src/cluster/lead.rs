//! The leader side of a broker: serves follower fetches and sends AlterPartition requests to the controller.

use std::time::Duration;

use ottla_metadata::LeaderRecovery;
use ottla_metadata::controller::{AlterPartition, AlteredPartition, IsrChange, Request, Response};
use ottla_quorum::Now;
use ottla_replica::{Changed, Fetched, IsrAnswer, IsrRequest, Position};
use ottla_types::{BrokerEpoch, NodeId};

use super::broker::{Broker, PATIENCE};
use super::replica::FetchAnswer;
use super::{About, Ask, Message, Out, Step};
use crate::event::Partition;

/// How long a fetch may wait for records.
const FETCH_WAIT: Duration = Duration::from_millis(2_000);

/// A follower's fetch request.
#[derive(Clone, Debug)]
pub(crate) struct FetchRequest {
    pub(crate) from: usize,
    pub(crate) life: u64,
    pub(crate) node: NodeId,
    pub(crate) epoch: Option<BrokerEpoch>,
    pub(crate) exchange: u64,
    pub(crate) asked: Vec<(Partition, Position)>,
}

/// A fetch that waits for new records.
#[derive(Clone, Debug)]
pub(crate) struct Parked(FetchRequest);

impl Broker {
    /// Handles a follower's fetch: responds now if there is new data, and delays the response otherwise.
    pub(super) fn fetched(&mut self, request: FetchRequest, now: Now, out: &mut Out) {
        let (answers, news) = self.serve(&request, true, now);
        let Some(process) = &mut self.process else { return };
        if news {
            self.answer(&request, answers, out);
        } else {
            let (from, exchange) = (request.from, request.exchange);
            process.parked.push(Parked(request));
            let step = Step::Unpark { at: self.at, life: self.life, from, exchange };
            out.step(FETCH_WAIT, step);
        }
        self.after(now, out);
    }

    /// Responds to a delayed fetch whose wait time has expired.
    pub(super) fn unpark(&mut self, from: usize, exchange: u64, now: Now, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        let is_it = |parked: &Parked| parked.0.from == from && parked.0.exchange == exchange;
        let Some(place) = process.parked.iter().position(is_it) else { return };
        let Parked(request) = process.parked.remove(place);
        let (answers, _) = self.serve(&request, false, now);
        self.answer(&request, answers, out);
    }

    /// Responds to the delayed fetches that have new data.
    pub(super) fn answer_parked(&mut self, now: Now, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        for Parked(request) in std::mem::take(&mut process.parked) {
            let (answers, news) = self.serve(&request, false, now);
            if news {
                self.answer(&request, answers, out);
            } else if let Some(process) = &mut self.process {
                process.parked.push(Parked(request));
            }
        }
    }

    fn answer(&self, request: &FetchRequest, answers: Answers, out: &mut Out) {
        let FetchRequest { from, life, exchange, .. } = *request;
        let message = Message::Fetched { life, leader: self.node, exchange, answers };
        out.send(self.at, from, message);
    }

    /// Reads the partitions of a follower's fetch; also returns whether the response has records or an error.
    fn serve(&mut self, request: &FetchRequest, first: bool, now: Now) -> (Answers, bool) {
        let Some(process) = &mut self.process else { return (Vec::new(), false) };
        let known = process.image.broker(request.node);
        let eligible = known.is_some_and(|broker| {
            broker.is_active() && request.epoch.is_none_or(|epoch| epoch == broker.epoch)
        });
        let mut news = false;
        let mut answers = Vec::new();
        for (id, at) in &request.asked {
            let says = Fetched {
                node: request.node,
                broker_epoch: request.epoch,
                offset: at.offset,
                log_start: at.log_start,
                eligible,
            };
            let answer = match process.replicas.get_mut(id) {
                None => FetchAnswer::Refused,
                Some(replica) => {
                    let (answer, asks) = replica.serve(at, first.then_some(&says), now.mono);
                    if asks {
                        process.wants.insert(*id);
                    }
                    answer
                }
            };
            news |= match &answer {
                FetchAnswer::Records { records, .. } => !records.is_empty(),
                _ => true,
            };
            answers.push((*id, *at, answer));
        }
        (answers, news)
    }

    /// Sends the next pending ISR change to the controller, unless one is in flight.
    pub(super) fn ask_for_isr(&mut self, out: &mut Out) {
        let Some(process) = &mut self.process else { return };
        let (None, Some(epoch)) = (process.asking, process.epoch) else { return };
        while let Some(id) = process.wants.pop_first() {
            let wanted = process.replicas.get(&id).and_then(|replica| replica.isr_request());
            let Some(wanted) = wanted else { continue };
            process.asked += 1;
            process.asking = Some(process.asked);
            let member = |(node, known): &(NodeId, Option<BrokerEpoch>)| {
                (node.to_wire(), if *node == self.node { Some(epoch) } else { *known })
            };
            let change = IsrChange {
                partition: id.1.to_wire(),
                leader_epoch: wanted.leader_epoch.to_wire(),
                partition_epoch: wanted.partition_epoch.to_wire(),
                isr: wanted.isr.iter().map(member).collect(),
                recovery: LeaderRecovery::Recovered,
            };
            let partitions = vec![(id.0, change)];
            let request =
                Request::AlterPartition(AlterPartition { broker: self.node, epoch, partitions });
            let about = About::Isr { number: process.asked, partition: id, wanted };
            out.ask(Ask { from: self.at, life: self.life, about, request });
            let step = Step::IsrLate {
                at: self.at,
                life: self.life,
                number: process.asked,
                partition: id,
            };
            out.step(PATIENCE, step);
            return;
        }
    }

    /// Handles an AlterPartition response, or its timeout if there is none. The request is retried after a timeout.
    pub(super) fn isr_answered(
        &mut self,
        number: u64,
        partition: Partition,
        answer: Option<(IsrRequest, Response)>,
        now: Now,
        out: &mut Out,
    ) {
        let Some(process) = &mut self.process else { return };
        if process.asking != Some(number) {
            return;
        }
        process.asking = None;
        let understood =
            answer.and_then(|(wanted, response)| Some((wanted, understood(&response)?)));
        let again = match (understood, process.replicas.get_mut(&partition)) {
            (Some((wanted, answer)), Some(replica)) => replica.isr_answered(&wanted, answer),
            (None, _) => true,
            (_, None) => false,
        };
        if again {
            process.wants.insert(partition);
        }
        self.after(now, out);
    }
}

type Answers = Vec<(Partition, Position, FetchAnswer)>;

fn understood(response: &Response) -> Option<IsrAnswer> {
    let Response::PartitionsAltered(altered) = response else { return None };
    match &altered.first()?.2 {
        Ok(AlteredPartition { leader_epoch, isr, recovery, partition_epoch, .. }) => {
            Some(IsrAnswer::Changed(Changed {
                leader_epoch: *leader_epoch,
                partition_epoch: *partition_epoch,
                isr: isr.clone(),
                recovering: *recovery == LeaderRecovery::Recovering,
            }))
        }
        Err(code) => IsrAnswer::of_error(*code),
    }
}
