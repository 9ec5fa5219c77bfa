// Clients that run until they are stopped and report every non-retriable error.

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.errors.UnknownServerException;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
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
    private final AtomicLong denials = new AtomicLong();
    /** The admin requests that failed with UNKNOWN_SERVER_ERROR, which the test must account for. */
    private final AtomicLong unknownErrors = new AtomicLong();
    /** The longest time between two committed metadata changes since this was last read. */
    private final AtomicLong controllerGapMs = new AtomicLong();
    /** The values that the share group has delivered, if there is one. */
    private volatile Set<String> shared;
    private volatile boolean stopping;
    private volatile boolean churnsTopics = true;

    Steady(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    void register(Map<String, Driver.Command> commands) {
        commands.put("steady.copy", a -> start(a, () -> copy(a)));
        commands.put("steady.admin", a -> start(a, () -> administer(a)));
        commands.put("steady.share", a -> start(a, () -> share(a)));
        commands.put("steady.intrude", a -> start(a, () -> intrude(a)));
        commands.put("steady.probe", a -> start(a, () -> probeController(a)));
        commands.put("steady.controllerGap", a -> Driver.JSON.valueToTree(controllerGapMs.getAndSet(0)));
        commands.put("steady.churnTopics", a -> Driver.JSON.valueToTree(churnsTopics = a.path("enabled").asBoolean()));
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
        Map<String, Object> state = new HashMap<>(Map.of("errors", ERRORS, "transactions", transactions, "aborted", aborted));
        state.putAll(Map.of("admin_rounds", adminRounds, "denials", denials, "unknown_errors", unknownErrors));
        state.put("shared", shared == null ? null : shared.size());
        return Driver.JSON.valueToTree(state);
    }

    private JsonNode start(JsonNode arguments, Callable<Void> work) {
        Thread thread = new Thread(() -> {
            try {
                work.call();
            } catch (Exception error) {
                ERRORS.add(arguments.path("do").asText() + ": " + error + ", caused by " + error.getCause());
            }
        });
        threads.add(thread);
        thread.start();
        return state();
    }

    private Map<String, Object> config(JsonNode arguments, Map<String, Object> more) {
        Map<String, Object> config = Driver.config(bootstrap, arguments);
        config.putAll(more);
        return config;
    }

    /** Copies values into keys, exactly once. The group protocol doubles as group id, transactional id and target topic. */
    private Void copy(JsonNode arguments) throws InterruptedException {
        String from = arguments.path("from").asText();
        String name = arguments.path("protocol").asText();
        Map<String, Object> reading = config(arguments, Map.of("group.id", name, "group.protocol", name));
        reading.putAll(Map.of("enable.auto.commit", false, "auto.offset.reset", "earliest", "isolation.level", "read_committed"));
        Map<String, Object> writing = config(arguments, Map.of("transactional.id", name));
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

    private Void share(JsonNode arguments) throws Exception {
        shared = ConcurrentHashMap.newKeySet();
        try (Admin admin = Admin.create(Driver.config(bootstrap, arguments))) {
            var change = List.of(new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET));
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, "share"), change)).all().get();
        }
        Map<String, Object> config = config(arguments, Map.of("group.id", "share"));
        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments.path("from").asText()));
            while (!stopping) {
                consumer.poll(Duration.ofMillis(200)).forEach(record -> shared.add(record.value()));
            }
        }
        return null;
    }

    /** Keeps changing ACLs, while a user without any, who connects with the "config" of "intruder", tries to read and change "topic". */
    private Void intrude(JsonNode arguments) throws Exception {
        String topic = arguments.path("topic").asText();
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        try (Admin admin = Admin.create(Driver.config(bootstrap, arguments));
                Admin intruder = Admin.create(Driver.config(bootstrap, arguments.path("intruder")))) {
            while (!stopping) {
                var pattern = new ResourcePattern(ResourceType.TOPIC, topic, PatternType.LITERAL);
                var acl = new AclBinding(pattern, new AccessControlEntry("User:other", "*", AclOperation.ALL, AclPermissionType.ALLOW));
                succeeds(admin.createAcls(List.of(acl)).all());
                if (succeeds(intruder.describeConfigs(List.of(resource)).all()) || succeeds(intruder.deleteTopics(List.of(topic)).all())) {
                    ERRORS.add("a forbidden request succeeded");
                }
                succeeds(admin.deleteAcls(List.of(acl.toFilter())).all());
                Thread.sleep(500);
            }
        }
        return null;
    }

    private Void probeController(JsonNode arguments) throws Exception {
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, "classic");
        try (Admin admin = Admin.create(config(arguments, Map.of("retry.backoff.max.ms", 100)))) {
            for (long round = 0, last = System.nanoTime(); !stopping; round++) {
                var entry = new ConfigEntry("max.message.bytes", String.valueOf(2_000_000 + round));
                var change = List.of(new AlterConfigOp(entry, AlterConfigOp.OpType.SET));
                if (succeeds(admin.incrementalAlterConfigs(Map.of(resource, change)).all())) {
                    long now = System.nanoTime();
                    controllerGapMs.accumulateAndGet((now - last) / 1_000_000, Math::max);
                    last = now;
                }
                Thread.sleep(200);
            }
        }
        return null;
    }

    private boolean succeeds(KafkaFuture<?> request) throws Exception {
        try {
            request.get();
            return true;
        } catch (ExecutionException error) {
            if (error.getCause() instanceof TopicAuthorizationException) {
                denials.incrementAndGet();
            } else if (!isTransient(error)) {
                throw error;
            }
            return false;
        }
    }

    private boolean isTransient(ExecutionException error) {
        if (error.getCause() instanceof UnknownServerException) {
            unknownErrors.incrementAndGet();
            return true;
        }
        return error.getCause() instanceof RetriableException;
    }

    private Void administer(JsonNode arguments) throws Exception {
        String topic = arguments.path("topic").asText();
        Map<TopicPartition, Long> committed = new HashMap<>();
        try (Admin admin = Admin.create(Driver.config(bootstrap, arguments))) {
            for (int round = 0; !stopping; round++) {
                try {
                    var entry = new ConfigEntry("max.message.bytes", String.valueOf(2_000_000 + round));
                    var change = List.of(new AlterConfigOp(entry, AlterConfigOp.OpType.SET));
                    admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, topic), change)).all().get();
                    admin.describeTopics(List.of(topic)).allTopicNames().get();
                    admin.listConsumerGroupOffsets("classic").partitionsToOffsetAndMetadata().get().forEach((partition, now) -> {
                        Long before = now == null ? null : committed.put(partition, now.offset());
                        if (before != null && now.offset() < before) {
                            ERRORS.add("the offset of " + partition + " went back from " + before + " to " + now.offset());
                        }
                    });
                    if (churnsTopics) {
                        // Two replicas, because a broker in controlled shutdown is assigned no new replicas, in Kafka as well.
                        var passing = new NewTopic("passing-" + round, 1, (short) 2).configs(Map.of("min.insync.replicas", "1"));
                        admin.createTopics(List.of(passing)).all().get();
                        admin.deleteTopics(List.of("passing-" + round)).all().get();
                    }
                    adminRounds.incrementAndGet();
                } catch (ExecutionException error) {
                    // If the response is lost, the client retries CreateTopics and finds that its own topic already exists.
                    if (!(isTransient(error) || error.getCause() instanceof TopicExistsException)) {
                        throw error;
                    }
                }
                Thread.sleep(500);
            }
        }
        return null;
    }
}
