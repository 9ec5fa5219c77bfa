//! A copy of the Rust program in docs/develop/applications.md, so that it is compiled with the tests.
#![allow(clippy::print_stdout, reason = "the test checks the program's output")]

use std::error::Error;
use std::time::Duration;

use ottla_client::{
    Client, ClientOptions, ConsumerOptions, GroupConsumer, GroupOptions, HostPort, OffsetSpec,
    OutgoingRecord, Producer, ProducerOptions,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = HostPort::parse_list(&std::env::var("BOOTSTRAP_SERVERS")?)?;
    let client = Client::new(ClientOptions::new(servers));

    let mut producer = Producer::new(client.clone(), ProducerOptions::default());
    let record = OutgoingRecord { value: Some("hello".into()), ..OutgoingRecord::default() };
    let delivery = producer.send("greetings", record).await?;
    delivery.await??;
    producer.close().await;

    let mut options = ConsumerOptions::default();
    options.reset = Some(OffsetSpec::Earliest);
    let topics = vec!["greetings".into()];
    let mut consumer =
        GroupConsumer::new(client, "greeters", topics, options, GroupOptions::default());
    let mut records = Vec::new();
    while records.is_empty() {
        records = consumer.poll(Duration::from_secs(1)).await?;
    }
    for record in records {
        println!("{}", String::from_utf8_lossy(&record.value.unwrap_or_default()));
    }
    consumer.commit().await?;
    consumer.leave().await?;
    Ok(())
}

pub(super) fn run() -> anyhow::Result<()> {
    main().map_err(|error| anyhow::anyhow!("{error}"))
}
