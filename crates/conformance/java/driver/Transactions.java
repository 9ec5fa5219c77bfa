// Transactional producers: complete transactions, single steps of long-lived producers, and topic-to-topic copying.

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

final class Transactions {
    private final String bootstrap;
    private final Map<String, KafkaProducer<byte[], byte[]>> producers = new HashMap<>();

    Transactions(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    void register(Map<String, Driver.Command> commands) {
        commands.put("transact", this::transact);
        commands.put("producer", this::step);
        commands.put("copy", this::copy);
        commands.put("fenceProducers", this::fence);
    }

    /** "topic", "config", "transactions": [["commit" or "abort" or "leave open", record or value, ...], ...], values in partition 0. */
    private JsonNode transact(JsonNode arguments) throws Exception {
        KafkaProducer<byte[], byte[]> producer = producer(arguments);
        Duration patience = Duration.ofSeconds(30);
        String topic = arguments.path("topic").asText();
        for (JsonNode transaction : arguments.path("transactions")) {
            producer.beginTransaction();
            for (int at = 1; at < transaction.size(); at++) {
                producer.send(record(topic, transaction.get(at))).get();
            }
            switch (transaction.get(0).asText()) {
                case "commit" -> producer.commitTransaction();
                case "abort" -> producer.abortTransaction();
                // A graceful close would abort the transaction.
                default -> patience = Duration.ZERO;
            }
        }
        producer.close(patience);
        return Driver.JSON.createObjectNode();
    }

    /** One "step" of the producer "name": init ("config"), begin, send ("topic", "value"), offsets ("group", "topic", "offset"), commit, abort. */
    private JsonNode step(JsonNode arguments) throws Exception {
        String name = arguments.path("name").asText();
        String topic = arguments.path("topic").asText();
        KafkaProducer<byte[], byte[]> producer = producers.get(name);
        switch (arguments.path("step").asText()) {
            case "init" -> producers.put(name, producer(arguments));
            case "begin" -> producer.beginTransaction();
            case "send" -> producer.send(record(topic, arguments.path("value"))).get();
            case "offsets" -> producer.sendOffsetsToTransaction(
                    Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(arguments.path("offset").asLong())),
                    new ConsumerGroupMetadata(arguments.path("group").asText()));
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            default -> throw new IllegalArgumentException("no such step");
        }
        return Driver.JSON.createObjectNode();
    }

    /**
     * Copies records "from" one topic "to" another as "group", until "count" are copied or, without it, all of them.
     * Each poll (at most "poll" records, 100 by default) is one transaction; every "abort"-th is aborted. "instance"
     * makes the consumer a static member. After a failure a new producer and a new consumer continue.
     */
    private JsonNode copy(JsonNode arguments) {
        Copier copier = new Copier(arguments);
        long deadline = System.currentTimeMillis() + 150_000;
        while (!copier.done && System.currentTimeMillis() < deadline) {
            try {
                copier.run(deadline);
            } catch (KafkaException error) {
                copier.failures.merge(error.getClass().getSimpleName(), 1, Integer::sum);
            }
        }
        return Driver.JSON.createObjectNode()
                .put("copied", copier.copied).put("transactions", copier.transactions).put("done", copier.done)
                .set("failures", Driver.JSON.valueToTree(copier.failures));
    }

    /** A consume-transform-produce loop that creates a new producer after each failure. */
    private final class Copier {
        private final JsonNode arguments;
        private final Map<String, Integer> failures = new TreeMap<>();
        private int copied;
        private int transactions;
        private boolean done;
        private long lastTransactionAt = System.currentTimeMillis();

        Copier(JsonNode arguments) {
            this.arguments = arguments;
        }

        void run(long deadline) {
            Map<String, Object> config = new HashMap<>(Map.of(
                    "bootstrap.servers", bootstrap, "group.id", arguments.path("group").asText(), "enable.auto.commit", "false",
                    "auto.offset.reset", "earliest", "isolation.level", "read_committed", "max.poll.records", arguments.path("poll").asText("100"),
                    "session.timeout.ms", "10000", "request.timeout.ms", "5000"));
            if (arguments.has("instance")) {
                config.put("group.instance.id", arguments.get("instance").asText());
            }
            try (KafkaProducer<byte[], byte[]> producer = producer(arguments);
                    KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                consumer.subscribe(List.of(arguments.path("from").asText()));
                while (!done && System.currentTimeMillis() < deadline) {
                    ConsumerRecords<byte[], byte[]> polled = consumer.poll(Duration.ofMillis(200));
                    if (!polled.isEmpty()) {
                        transact(producer, consumer, polled);
                        lastTransactionAt = System.currentTimeMillis();
                    }
                    done = arguments.has("count") ? arguments.get("count").asInt() <= copied : polled.isEmpty() && isAtEnd(consumer);
                }

                if (!done) {
                    failures.put("no transaction for " + (System.currentTimeMillis() - lastTransactionAt) + " ms", 1);
                    for (TopicPartition partition : consumer.assignment()) {
                        failures.put(partition + " at offset " + consumer.position(partition, Duration.ofSeconds(1)), 1);
                    }
                }
            }
        }

        private void transact(KafkaProducer<byte[], byte[]> producer, KafkaConsumer<byte[], byte[]> consumer, ConsumerRecords<byte[], byte[]> polled) {
            Map<TopicPartition, OffsetAndMetadata> next = new HashMap<>();
            producer.beginTransaction();
            for (ConsumerRecord<byte[], byte[]> record : polled) {
                producer.send(new ProducerRecord<>(arguments.path("to").asText(), record.key(), record.value()));
                next.put(new TopicPartition(record.topic(), record.partition()), new OffsetAndMetadata(record.offset() + 1));
            }
            producer.sendOffsetsToTransaction(next, consumer.groupMetadata());
            if (++transactions % arguments.path("abort").asInt(Integer.MAX_VALUE) == 0) {
                producer.abortTransaction();
                // The transaction is aborted, so its records are read again.
                next.keySet().forEach(partition -> consumer.seek(partition, polled.records(partition).get(0).offset()));
            } else {
                producer.commitTransaction();
                copied += polled.count();
            }
        }

        /** Whether the group has committed up to the end of its partitions. */
        private boolean isAtEnd(KafkaConsumer<byte[], byte[]> consumer) {
            Set<TopicPartition> own = consumer.assignment();
            Map<TopicPartition, OffsetAndMetadata> committed = consumer.committed(own);
            return !own.isEmpty() && consumer.endOffsets(own).entrySet().stream()
                    .allMatch(end -> end.getValue() == 0 || committed.get(end.getKey()) != null && end.getValue() <= committed.get(end.getKey()).offset());
        }
    }

    /** Fences the producers with the transactional "ids". */
    private JsonNode fence(JsonNode arguments) throws Exception {
        List<String> ids = Driver.JSON.convertValue(arguments.path("ids"), Driver.JSON.getTypeFactory().constructCollectionType(List.class, String.class));
        try (Admin admin = Admin.create(Driver.config(bootstrap, arguments))) {
            admin.fenceProducers(ids).all().get();
        }
        return Driver.JSON.createObjectNode();
    }

    private KafkaProducer<byte[], byte[]> producer(JsonNode arguments) {
        KafkaProducer<byte[], byte[]> producer =
                new KafkaProducer<>(Driver.config(bootstrap, arguments), new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        return producer;
    }

    private static ProducerRecord<byte[], byte[]> record(String topic, JsonNode one) {
        return one.isObject() ? Records.record(topic, one) : new ProducerRecord<>(topic, 0, null, Records.bytes(one));
    }
}
