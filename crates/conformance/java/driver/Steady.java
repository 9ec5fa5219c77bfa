// Clients that run until they are stopped and report every non-retriable error.

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

final class Steady {
    /** Errors that terminated a client or a Kafka Streams thread. */
    static final List<String> ERRORS = new CopyOnWriteArrayList<>();

    private final String bootstrap;
    private final List<Thread> threads = new ArrayList<>();
    private final AtomicLong transactions = new AtomicLong();
    private final AtomicLong aborted = new AtomicLong();
    private final AtomicLong adminRounds = new AtomicLong();
    private volatile boolean stopping;

    Steady(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    void register(Map<String, Driver.Command> commands) {
        commands.put("steady.copy", a -> start(a, () -> copy(a.path("from").asText(), a.path("protocol").asText())));
        commands.put("steady.admin", a -> start(a, () -> administer(a.path("topic").asText())));
        commands.put("steady.state", a -> state());
        commands.put("steady.stop", a -> {
            stopping = true;
            for (Thread thread : threads) {
                thread.join(50_000);
            }
            return state();
        });
    }

    private JsonNode state() {
        return Driver.JSON.valueToTree(Map.of("errors", ERRORS, "transactions", transactions, "aborted", aborted, "admin_rounds", adminRounds));
    }

    private JsonNode start(JsonNode arguments, Callable<Void> work) {
        Thread thread = new Thread(() -> {
            try {
                work.call();
            } catch (Exception error) {
                ERRORS.add(arguments + ": " + error + ", caused by " + error.getCause());
            }
        });
        threads.add(thread);
        thread.start();
        return state();
    }

    /** Copies values into keys, exactly once. The group protocol doubles as group id, transactional id and target topic. */
    private Void copy(String from, String name) throws InterruptedException {
        Map<String, Object> reading = new HashMap<>(Map.of("bootstrap.servers", bootstrap, "group.id", name, "group.protocol", name));
        reading.putAll(Map.of("enable.auto.commit", false, "auto.offset.reset", "earliest", "isolation.level", "read_committed"));
        Map<String, Object> writing = Map.of("bootstrap.servers", bootstrap, "transactional.id", name);
        try (var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer());
                var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            consumer.subscribe(List.of(from));
            while (!stopping) {
                var records = consumer.poll(Duration.ofMillis(200));
                if (!records.isEmpty()) {
                    producer.beginTransaction();
                    records.forEach(record -> producer.send(new ProducerRecord<>(name, record.value(), "1")));
                    try {
                        producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                    } catch (CommitFailedException rebalanced) {
                        aborted.incrementAndGet();
                        producer.abortTransaction();
                        records.partitions().forEach(one -> consumer.seek(one, records.records(one).get(0).offset()));
                        continue;
                    }
                    // Makes it likely that a broker restart interrupts an open transaction.
                    Thread.sleep(100);
                    producer.commitTransaction();
                    transactions.incrementAndGet();
                }
            }
        }
        return null;
    }

    private Void administer(String topic) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            for (int round = 0; !stopping; round++) {
                try {
                    var entry = new ConfigEntry("max.message.bytes", String.valueOf(2_000_000 + round));
                    var change = List.of(new AlterConfigOp(entry, AlterConfigOp.OpType.SET));
                    admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, topic), change)).all().get();
                    admin.describeTopics(List.of(topic)).allTopicNames().get();
                    admin.listConsumerGroupOffsets("classic").all().get();
                    // Two replicas, because a broker in controlled shutdown is assigned no new replicas, in Kafka as well.
                    var passing = new NewTopic("passing-" + round, 1, (short) 2).configs(Map.of("min.insync.replicas", "1"));
                    admin.createTopics(List.of(passing)).all().get();
                    admin.deleteTopics(List.of("passing-" + round)).all().get();
                    adminRounds.incrementAndGet();
                } catch (ExecutionException error) {
                    // If the response is lost, the client retries CreateTopics and finds that its own topic already exists.
                    if (!(error.getCause() instanceof RetriableException || error.getCause() instanceof TopicExistsException)) {
                        throw error;
                    }
                }
                Thread.sleep(500);
            }
        }
        return null;
    }
}
