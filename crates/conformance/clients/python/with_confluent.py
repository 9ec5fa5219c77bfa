"""confluent-kafka: librdkafka for Python."""

import importlib.metadata
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition, libversion
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

LIMIT = 30.0
# group.protocol was added in librdkafka 2.4.0.
KNOWS_PROTOCOLS = (2, 4) <= tuple(map(int, libversion()[0].split(".")[:2]))


def text(data):
    return None if data is None else data.decode()


def version(library):
    """Returns the version of confluent-kafka, or of its bundled librdkafka."""
    wheel = importlib.metadata.version("confluent-kafka")
    return f"{libversion()[0]} (confluent-kafka {wheel})" if library == "librdkafka" else wheel


def secured(given):
    """Settings for a listener with TLS and authentication."""
    settings = {"security.protocol": "SASL_SSL" if "mechanism" in given else "SSL", "ssl.ca.location": given["authority"]}
    if "mechanism" in given:
        settings |= {"sasl.mechanism": given["mechanism"], "sasl.username": given["user"], "sasl.password": given["password"]}
    if "identity" in given:
        settings |= {"ssl.certificate.location": given["identity"], "ssl.key.location": given["identity"]}
    return settings


class Client:
    def __init__(self, bootstrap, unsupported, security=None):
        self.unsupported = unsupported
        self.settings = {"bootstrap.servers": bootstrap, **(secured(security) if security else {})}
        # librdkafka retries failed authentication indefinitely; each call ends at its own timeout.
        self.limit = 3.0 if security else LIMIT
        self.admin = AdminClient(self.settings)

    def create(self, topic, partitions, configs):
        self.admin.create_topics([NewTopic(topic, partitions, 1, config=configs)])[topic].result(LIMIT)

    def queue(self, group, topic, count, patience):
        # Older releases have no share consumer.
        from confluent_kafka import AcknowledgeType, ShareConsumer

        got, end = [], time.monotonic() + patience
        with ShareConsumer({**self.settings, "group.id": group, "share.acknowledgement.mode": "explicit"}) as member:
            member.subscribe([topic])
            while 0 < count and time.monotonic() < end:
                for record in member.poll(0.5):
                    got.append([record.offset(), record.delivery_count()])
                    accepts = record.offset() % 2 == 0 or 1 < record.delivery_count()
                    member.acknowledge(record, AcknowledgeType.ACCEPT if accepts else AcknowledgeType.RELEASE)
                    count -= accepts
                for error in filter(None, member.commit_sync(LIMIT).values()):
                    raise error
        return got

    def describe(self, topic):
        return len(self.admin.list_topics(topic, timeout=LIMIT).topics[topic].partitions)

    def topics(self):
        return list(self.admin.list_topics(timeout=self.limit).topics)

    def configs(self, topic):
        [future] = self.admin.describe_configs([ConfigResource("topic", topic)]).values()
        return {name: entry.value for name, entry in future.result(LIMIT).items()}

    def delete(self, topic):
        self.admin.delete_topics([topic])[topic].result(LIMIT)

    def producer(self, codec, acks):
        return Sender({**self.settings, "compression.type": codec, "acks": acks, "linger.ms": 20, "enable.idempotence": acks == "all"})

    def transact(self, topic, group, transactions):
        producer = Producer({**self.settings, "transactional.id": "matrix"})
        consumer = Consumer({**self.settings, "group.id": group})
        producer.init_transactions(LIMIT)
        for number, (end, *values) in enumerate(transactions, 1):
            producer.begin_transaction()
            for value in values:
                producer.produce(topic, value, partition=0)
            offsets = [TopicPartition(topic, 0, number)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), LIMIT)
            (producer.commit_transaction if end == "commit" else producer.abort_transaction)(LIMIT)
        consumer.close()
        return True

    def reader(self):
        return Reader({**self.settings, "group.id": "unused", "auto.offset.reset": "earliest", "enable.auto.commit": False})

    def member(self, group, topic, protocol):
        if protocol != "classic" and not KNOWS_PROTOCOLS:
            raise self.unsupported("classic protocol only")
        settings = {**self.settings, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        if KNOWS_PROTOCOLS:
            settings["group.protocol"] = protocol
        if protocol == "classic":
            settings |= {"session.timeout.ms": 10000, "heartbeat.interval.ms": 500}
        reader = Reader(settings)
        reader.consumer.subscribe([topic])
        return reader


class Sender:
    def __init__(self, settings):
        self.producer = Producer(settings)

    def send(self, topic, done, key=None, value=None, headers=(), partition=-1, timestamp=0):
        headers = [(name, None if data is None else data.encode()) for name, data in headers]

        def delivered(error, message):
            done(error, message.partition(), message.offset())

        while True:
            try:
                self.producer.produce(topic, value, key, partition=partition, on_delivery=delivered, timestamp=timestamp, headers=headers)
                break
            except BufferError:
                self.producer.poll(0.1)
        self.producer.poll(0)

    def close(self):
        self.producer.flush(60)


class Reader:
    def __init__(self, settings):
        self.consumer = Consumer(settings)

    def assign(self, topic, partitions):
        self.consumer.assign([TopicPartition(topic, number, 0) for number in partitions])

    def poll(self, seconds):
        records = []
        for message in self.consumer.consume(100, seconds):
            if message.error() is not None:
                if message.error().retriable() or message.error().code() < 0:
                    continue
                raise KafkaException(message.error())
            records.append({
                "partition": message.partition(), "offset": message.offset(), "timestamp": message.timestamp()[1],
                "key": text(message.key()), "value": text(message.value()),
                "headers": [[name, text(data)] for name, data in message.headers() or []],
            })
        return records

    def pause(self, topic, partition):
        self.consumer.pause([TopicPartition(topic, partition)])

    def resume(self, topic, partition):
        self.consumer.resume([TopicPartition(topic, partition)])

    def since(self, topic, timestamp):
        [found] = self.consumer.offsets_for_times([TopicPartition(topic, 0, timestamp)], LIMIT)
        return found.offset if 0 <= found.offset else None

    def assigned(self):
        return [f"{place.topic}-{place.partition}" for place in self.consumer.assignment()]

    def commit(self):
        try:
            self.consumer.commit(asynchronous=False)
        except KafkaException as error:
            # The commit failed because of a rebalance or a restart of the broker; the records are read again.
            if error.args[0].fatal():
                raise

    def close(self):
        self.consumer.close()
