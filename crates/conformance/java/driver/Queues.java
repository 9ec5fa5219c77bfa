// Share consumers: a script whose transcript is the same with every broker, and workers that verify their deliveries.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

final class Queues {
    private static final Duration MOMENT = Duration.ofMillis(100);
    private static final List<String> UNDISTURBED = List.of("0x1 1x1 2x1", "0x2 1x2 2x2", "InvalidRecordStateException", "0x3 1x3 2x3");

    private final String bootstrap;
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final List<Future<?>> workers = new ArrayList<>();
    private final Set<String> sent = ConcurrentHashMap.newKeySet();
    private final Set<String> accepted = ConcurrentHashMap.newKeySet();
    /** When the broker confirmed the acknowledgement of each accepted value. */
    private final Map<String, Long> confirmed = new ConcurrentHashMap<>();
    private final Set<String> cameAgain = ConcurrentHashMap.newKeySet();
    private final AtomicLong deliveries = new AtomicLong();
    private volatile boolean sends = true;

    Queues(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    void register(Map<String, Driver.Command> commands) {
        commands.put("queue.script", a -> script());
        commands.put("queue.changes", a -> play(Map.of("added", Queues::added, "large", Queues::large, "reset", Queues::reset)));
        commands.put("queue.turn", this::turn);
        commands.put("queue.start", this::start);
        commands.put("queue.state", this::state);
    }

    /** A share group and a topic with the same name, and the transcript of their events. */
    private final class Scene implements AutoCloseable {
        final String name;
        final TopicPartition first;
        final Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
        final List<String> lines = new ArrayList<>();

        Scene(String name) {
            this.name = name;
            first = new TopicPartition(name, 0);
        }

        /** Creates the topic; `configs` are group configs without the `share.` prefix. */
        Scene create(int partitions, int replicas, String... configs) throws Exception {
            admin.createTopics(List.of(new NewTopic(name, partitions, (short) replicas))).all().get();
            Map<String, String> all = settings(Map.of("auto.offset.reset", "earliest"), configs);
            List<AlterConfigOp> changes = new ArrayList<>();
            all.forEach((key, value) -> changes.add(new AlterConfigOp(new ConfigEntry("share." + key, value), AlterConfigOp.OpType.SET)));
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, name), changes)).all().get();
            return this;
        }

        KafkaProducer<String, String> producer(String... configs) {
            Map<String, Object> all = new HashMap<>(settings(Map.of("bootstrap.servers", bootstrap, "linger.ms", "1000"), configs));
            return new KafkaProducer<>(all, new StringSerializer(), new StringSerializer());
        }

        /** Produces one batch of records with timestamps `ageMs` in the past. */
        void produce(int records, long ageMs) {
            produce(0, records, ageMs);
        }

        void produce(int partition, int records, long ageMs) {
            long timestamp = System.currentTimeMillis() - ageMs;
            try (var producer = producer("batch.size=1000000", "linger.ms=60000")) {
                for (int at = 0; at < records; at++) {
                    producer.send(new ProducerRecord<>(name, partition, timestamp, null, "v"));
                }
            }
        }

        KafkaShareConsumer<String, String> member(String... configs) {
            var usual = Map.of("bootstrap.servers", bootstrap, "group.id", name, "share.acknowledgement.mode", "explicit", "fetch.max.wait.ms", "100");
            var member = new KafkaShareConsumer<>(new HashMap<String, Object>(settings(usual, configs)), new StringDeserializer(), new StringDeserializer());
            member.subscribe(List.of(name));
            return member;
        }

        /** Returns the next non-empty poll, recorded as offset x delivery count. */
        List<ConsumerRecord<String, String>> poll(KafkaShareConsumer<String, String> member) throws Exception {
            List<ConsumerRecord<String, String>> got = new ArrayList<>();
            until("records of " + name + " after " + lines, () -> {
                member.poll(MOMENT).forEach(got::add);
                return !got.isEmpty();
            });
            lines.add(String.join(" ", got.stream().map(r -> r.offset() + "x" + r.deliveryCount().get()).toList()));
            return got;
        }

        /** Acknowledges and commits, one letter per record, the last repeating: a accepts, x releases, j rejects, n renews. */
        void settle(KafkaShareConsumer<String, String> member, List<ConsumerRecord<String, String>> records, String letters) {
            for (int at = 0; at < records.size(); at++) {
                int type = "axjn".indexOf(letters.charAt(Math.min(at, letters.length() - 1)));
                member.acknowledge(records.get(at), AcknowledgeType.forId((byte) (type + 1)));
            }
            member.commitSync().values().forEach(error -> error.ifPresent(it -> lines.add(it.getClass().getSimpleName())));
        }

        void take(KafkaShareConsumer<String, String> member, String letters) throws Exception {
            settle(member, poll(member), letters);
        }

        /** Records the result of a call, or its error. */
        void note(Callable<Object> call) {
            try {
                lines.add(String.valueOf(call.call()));
            } catch (Exception error) {
                lines.add(Driver.unwrap(error).getClass().getSimpleName());
            }
        }

        Object lag() throws Exception {
            var all = admin.listShareGroupOffsets(Map.of(name, new ListShareGroupOffsetsSpec())).all().get().get(name);
            return all.get(first) == null ? "no offset" : "lag " + all.get(first).lag().orElse(-1L);
        }

        Object described() throws Exception {
            var group = admin.describeShareGroups(List.of(name)).all().get().get(name);
            return group.groupState() + " " + group.members().stream().map(it -> it.assignment().topicPartitions()).toList();
        }

        @Override
        public void close() {
            admin.close();
        }
    }

    private interface Act {
        void play(Scene scene) throws Exception;
    }

    private JsonNode script() throws Exception {
        Map<String, Act> acts = Map.of("types", Queues::types, "locks", this::locks, "modes", Queues::modes, "isolation", Queues::isolation,
            "starts", Queues::starts, "renewals", Queues::renewals, "administration", Queues::administration);
        return play(acts);
    }

    private JsonNode play(Map<String, Act> acts) throws Exception {
        Map<String, Future<String>> played = new TreeMap<>();
        acts.forEach((name, act) -> played.put(name, threads.submit(() -> {
            try (Scene scene = new Scene(name)) {
                act.play(scene);
                return String.join("; ", scene.lines);
            }
        })));
        ObjectNode transcript = Driver.JSON.createObjectNode();
        for (var one : played.entrySet()) {
            transcript.put(one.getKey(), one.getValue().get());
        }
        return transcript;
    }

    private static void types(Scene scene) throws Exception {
        scene.create(1, 1, "delivery.count.limit=3").produce(5, 0);
        try (var member = scene.member()) {
            scene.take(member, "axja");
            scene.note(scene::lag);
            scene.take(member, "x");
            scene.take(member, "x");
            scene.produce(1, 0);
            scene.take(member, "a");
            scene.note(scene::lag);
        }
    }

    /**
     * The client sometimes prefetches, and then competes for its own records whose locks have expired. That adds
     * deliveries with every broker, so such a round is repeated.
     */
    private void locks(Scene scene) throws Exception {
        for (int round = 0; round < 5 && !scene.lines.equals(UNDISTURBED); round++) {
            try (Scene again = new Scene(scene.name + round)) {
                expire(again);
                scene.lines.clear();
                scene.lines.addAll(again.lines);
            }
        }
    }

    private static void expire(Scene scene) throws Exception {
        scene.create(1, 1, "record.lock.duration.ms=4000").produce(3, 0);
        try (var slow = scene.member()) {
            var late = scene.poll(slow);
            try (var leaving = scene.member()) {
                scene.poll(leaving);
                scene.settle(slow, late, "a");
            }
            scene.take(slow, "a");
        }
    }

    private static void modes(Scene scene) throws Exception {
        scene.create(1, 1).produce(8, 0);
        try (var member = scene.member("max.poll.records=3", "share.acquire.mode=record_limit")) {
            scene.take(member, "a");
            scene.take(member, "a");
            scene.take(member, "a");
        }
        scene.produce(5, 0);
        try (var member = scene.member("max.poll.records=3", "share.acknowledgement.mode=implicit")) {
            scene.poll(member);
            member.commitSync();
            scene.note(scene::lag);
        }
    }

    private static void isolation(Scene scene) throws Exception {
        scene.create(1, 1, "isolation.level=read_committed");
        try (var producer = scene.producer("transactional.id=isolation"); var member = scene.member()) {
            producer.initTransactions();
            for (boolean commits : List.of(false, true, false, true)) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(scene.name, "v"));
                producer.flush();
                if (commits) {
                    producer.commitTransaction();
                    scene.take(member, "a");
                } else {
                    producer.abortTransaction();
                }
            }
        }
    }

    private static void starts(Scene scene) throws Exception {
        scene.create(1, 1, "auto.offset.reset=by_duration:PT1H").produce(2, 7_200_000);
        scene.produce(2, 0);
        try (var member = scene.member()) {
            scene.take(member, "a");
        }
        scene.produce(2, 0);
        scene.produce(1, 0);
        scene.admin.deleteRecords(Map.of(scene.first, RecordsToDelete.beforeOffset(6))).all().get();
        try (var member = scene.member()) {
            scene.take(member, "a");
        }
    }

    private static void renewals(Scene scene) throws Exception {
        scene.create(1, 1, "record.lock.duration.ms=4000").produce(1, 0);
        try (var member = scene.member()) {
            var records = scene.poll(member);
            for (long end = System.currentTimeMillis() + 5000; System.currentTimeMillis() < end; Thread.sleep(200)) {
                scene.settle(member, records, "n");
                records = scene.poll(member);
                scene.lines.remove(scene.lines.size() - 1);
            }
            scene.lines.add("deliveries " + records.get(0).deliveryCount().get());
            scene.settle(member, records, "a");
            scene.note(scene::lag);
        }
    }

    private static void administration(Scene scene) throws Exception {
        Admin admin = scene.create(1, 1).admin;
        scene.produce(3, 0);
        Callable<Object> reset = () -> admin.alterShareGroupOffsets(scene.name, Map.of(scene.first, 1L)).all().get();
        Callable<Object> delete = () -> admin.deleteShareGroups(List.of(scene.name)).all().get();
        Callable<Object> forget = () -> admin.deleteShareGroupOffsets(scene.name, Set.of(scene.name)).all().get();
        Callable<Boolean> isEmpty = () -> scene.described().equals("Empty []");
        try (var member = scene.member()) {
            scene.take(member, "a");
            List.<Callable<Object>>of(scene::described, reset, delete, forget).forEach(scene::note);
        }
        until("an empty group", isEmpty);
        List.<Callable<Object>>of(reset, scene::lag).forEach(scene::note);
        for (Callable<Object> after : List.of(forget, delete)) {
            try (var member = scene.member()) {
                scene.take(member, "a");
            }
            until("an empty group", isEmpty);
            List.<Callable<Object>>of(after, scene::lag).forEach(scene::note);
        }
        scene.note(scene::described);
    }

    /** Records reach an added partition before the group knows of it. */
    private static void added(Scene scene) throws Exception {
        scene.create(1, 1, "auto.offset.reset=latest").produce(2, 0);
        try (var member = scene.member()) {
            until("a start offset", () -> member.poll(MOMENT).isEmpty() && scene.lag().equals("lag 0"));
        }
        scene.admin.createPartitions(Map.of(scene.name, NewPartitions.increaseTo(2))).all().get();
        scene.produce(1, 3, 0);
        try (var member = scene.member()) {
            scene.take(member, "a");
        }
    }

    /** One batch of 70,000 records, of which every second one is released at its first delivery. */
    private static void large(Scene scene) throws Exception {
        scene.create(1, 1).produce(70_000, 0);
        Map<Short, Integer> accepted = new TreeMap<>();
        try (var member = scene.member()) {
            until("end of the batch", () -> {
                for (var record : member.poll(MOMENT)) {
                    short count = record.deliveryCount().get();
                    boolean accepts = count > 1 || record.offset() % 2 == 0;
                    member.acknowledge(record, accepts ? AcknowledgeType.ACCEPT : AcknowledgeType.RELEASE);
                    accepted.merge(count, accepts ? 1 : 0, Integer::sum);
                }
                scene.settle(member, List.of(), "a");
                return scene.lag().equals("lag 0");
            });
        }
        scene.lines.add(accepted.toString());
    }

    /** Changes the offsets while unsubscribed members keep their share sessions open. Each broker leads a partition. */
    private static void reset(Scene scene) throws Exception {
        scene.create(3, 1);
        Map<TopicPartition, Long> offsets = new HashMap<>();
        for (int partition = 0; partition < 3; partition++) {
            scene.produce(partition, 2, 0);
            offsets.put(new TopicPartition(scene.name, partition), 1L);
        }
        try (var member = scene.member()) {
            acceptAndUnsubscribe(scene, member, 6);
            scene.admin.alterShareGroupOffsets(scene.name, offsets).all().get();
            acceptAndUnsubscribe(scene, member, 3);
            scene.admin.deleteShareGroups(List.of(scene.name)).all().get();
            try (var other = scene.member()) {
                acceptAndUnsubscribe(scene, other, 6);
            }
        }
    }

    private static void acceptAndUnsubscribe(Scene scene, KafkaShareConsumer<String, String> member, int count) throws Exception {
        member.subscribe(List.of(scene.name));
        List<Long> offsets = new ArrayList<>();
        until("records after " + scene.lines, () -> {
            List<ConsumerRecord<String, String>> records = new ArrayList<>();
            member.poll(MOMENT).forEach(records::add);
            scene.settle(member, records, "a");
            records.forEach(it -> offsets.add(it.offset()));
            return offsets.size() >= count;
        });
        scene.lines.add(offsets.stream().sorted().toList().toString());
        member.unsubscribe();
        until("an empty group", () -> scene.described().equals("Empty []"));
    }

    /** Polls the share group "turns" once and acknowledges by "letters"; with "records", creates the topic first. */
    private JsonNode turn(JsonNode arguments) throws Exception {
        try (Scene scene = new Scene("turns")) {
            if (arguments.has("records")) {
                scene.create(1, 1, "delivery.count.limit=10").produce(arguments.path("records").asInt(), 0);
            }
            try (var member = scene.member()) {
                scene.take(member, arguments.path("letters").asText());
            }
            return Driver.JSON.valueToTree(String.join("; ", scene.lines));
        }
    }

    /** Starts a producer and four share consumers on the topic "work", which has three partitions with three replicas. */
    private JsonNode start(JsonNode arguments) throws Exception {
        Scene scene = new Scene("work").create(3, 3, "record.lock.duration.ms=4000", "delivery.count.limit=25");
        workers.add(threads.submit(() -> {
            try (var producer = scene.producer("linger.ms=5")) {
                for (long number = 0; sends; number++, Thread.sleep(5)) {
                    String value = Long.toString(number);
                    producer.send(new ProducerRecord<>(scene.name, value, value), (place, error) -> {
                        if (error == null) {
                            sent.add(value);
                        }
                    });
                }
            }
            return null;
        }));
        for (String mode : List.of("record_limit", "batch_optimized", "record_limit", "batch_optimized")) {
            workers.add(threads.submit(() -> {
                while (!Thread.interrupted()) {
                    try (var member = scene.member("share.acquire.mode=" + mode, "max.poll.records=20")) {
                        long before = System.currentTimeMillis();
                        for (long began = before; work(member, before); began = System.currentTimeMillis()) {
                            before = began;
                        }
                    }
                }
            }));
        }
        return Driver.JSON.nullNode();
    }

    /** Returns false if the member leaves with unacknowledged records. Its previous poll, which prefetched, began at `before`. */
    private boolean work(KafkaShareConsumer<String, String> member, long before) {
        var records = member.poll(MOMENT);
        for (var record : records) {
            deliveries.incrementAndGet();
            // A delivery from the previous leader may still have been in flight.
            if (confirmed.getOrDefault(record.value(), before) + 3000 < before) {
                cameAgain.add(record.value());
            }
        }
        var random = ThreadLocalRandom.current();
        if (!records.isEmpty() && random.nextInt(100) == 0) {
            return false;
        }
        List<ConsumerRecord<String, String>> done = new ArrayList<>();
        for (var record : records) {
            boolean accepts = random.nextInt(20) != 0;
            member.acknowledge(record, accepts ? AcknowledgeType.ACCEPT : AcknowledgeType.RELEASE);
            if (accepts) {
                done.add(record);
                accepted.add(record.value());
            }
        }
        try {
            member.commitSync(Duration.ofSeconds(20)).forEach((partition, error) -> done.stream()
                .filter(it -> error.isEmpty() && it.partition() == partition.partition())
                .forEach(it -> confirmed.putIfAbsent(it.value(), System.currentTimeMillis())));
        } catch (KafkaException unconfirmed) {
            return false;
        }
        return true;
    }

    /** With "last", the producer is stopped first. */
    private JsonNode state(JsonNode arguments) throws Exception {
        if (arguments.has("last")) {
            sends = false;
            workers.get(0).get();
        }
        for (Future<?> worker : workers) {
            if (worker.isDone()) {
                worker.get();
            }
        }
        long missing = sent.stream().filter(value -> !accepted.contains(value)).count();
        return Driver.JSON.createObjectNode().put("sent", sent.size()).put("missing", missing).put("confirmed", confirmed.size())
            .put("deliveries", deliveries.get()).put("cameAgain", cameAgain.size());
    }

    private static Map<String, String> settings(Map<String, String> usual, String... more) {
        Map<String, String> all = new HashMap<>(usual);
        for (String setting : more) {
            all.put(setting.split("=")[0], setting.split("=")[1]);
        }
        return all;
    }

    private static void until(String what, Callable<Boolean> holds) throws Exception {
        for (long end = System.currentTimeMillis() + 60_000; !holds.call(); Thread.sleep(10)) {
            if (end < System.currentTimeMillis()) {
                throw new IllegalStateException("no " + what);
            }
        }
    }
}
