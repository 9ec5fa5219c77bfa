// Calls the registry with Confluent's client, and prints what it observes; see ../README.md.

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.avro.AvroSchema;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.CachedSchemaRegistryClient;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.SchemaRegistryClient;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.entities.SchemaReference;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.exceptions.RestClientException;
import org.apache.flink.avro.registry.confluent.shaded.org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.flink.avro.registry.confluent.shaded.org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.flink.avro.registry.confluent.shaded.org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.flink.avro.registry.confluent.shaded.org.apache.kafka.common.TopicPartition;
import org.apache.flink.avro.registry.confluent.shaded.org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.flink.avro.registry.confluent.shaded.org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumReader;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericDatumWriter;
import org.apache.flink.avro.shaded.org.apache.avro.generic.GenericRecordBuilder;
import org.apache.flink.avro.shaded.org.apache.avro.io.DecoderFactory;
import org.apache.flink.avro.shaded.org.apache.avro.io.EncoderFactory;
import org.apache.flink.formats.avro.registry.confluent.ConfluentSchemaRegistryCoder;

public class Scenario {
    // The test creates this topic, with payload validation.
    static final String TOPIC = "orders";
    static final String SUBJECT = "orders-value";

    static final AvroSchema FIRST = order("");
    static final AvroSchema COMPATIBLE = order(", {'name': 'note', 'type': 'string', 'default': 'none'}");
    static final AvroSchema INCOMPATIBLE = order(", {'name': 'owner', 'type': 'string'}");

    static String bootstrap;
    static String url;
    static String user;
    static String password;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        url = arguments[1];
        user = arguments[2];
        password = arguments[3];

        report("version", Scenario::version);
        report("wrong password", () -> newClient("wrong").getAllSubjects());

        produce();
        evolve();
        consume();
        read();
        reference();
        configure();
        delete();
    }

    // Only the jar's list of bundled libraries has the client's version.
    static String version() throws Exception {
        var notice = new String(ClassLoader.getSystemResourceAsStream("META-INF/NOTICE").readAllBytes());
        return notice.split("kafka-schema-registry-client:")[1].lines().findFirst().orElseThrow();
    }

    static void produce() throws Exception {
        var value = new ByteArrayOutputStream();
        new ConfluentSchemaRegistryCoder(SUBJECT, client()).writeSchema(FIRST.rawSchema(), value);
        var order = new GenericRecordBuilder(FIRST.rawSchema()).set("id", 7).build();
        new GenericDatumWriter<>(FIRST.rawSchema()).write(order, EncoderFactory.get().directBinaryEncoder(value, null));

        var serializer = new ByteArraySerializer();
        try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", bootstrap), serializer, serializer)) {
            report("offset of Avro", () -> producer.send(new ProducerRecord<>(TOPIC, value.toByteArray())).get().offset());
            report("offset of plain text", () -> producer.send(new ProducerRecord<>(TOPIC, "plain".getBytes())).get().offset());
        }
    }

    static void evolve() throws Exception {
        report("test a compatible schema", () -> client().testCompatibility(SUBJECT, COMPATIBLE));
        report("test an incompatible schema", () -> client().testCompatibility(SUBJECT, INCOMPATIBLE));
        report("the reason names the field", () -> client().testCompatibilityVerbose(SUBJECT, INCOMPATIBLE).toString().contains("owner"));
        report("register an incompatible schema", () -> client().register(SUBJECT, INCOMPATIBLE));
        report("register a compatible schema", () -> client().register(SUBJECT, COMPATIBLE));
        report("register the first again", () -> client().register(SUBJECT, FIRST, true));
    }

    static void consume() throws Exception {
        var deserializer = new ByteArrayDeserializer();
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "auto.offset.reset", "earliest");

        try (var consumer = new KafkaConsumer<>(config, deserializer, deserializer)) {
            consumer.assign(List.of(new TopicPartition(TOPIC, 0)));

            for (var record : consumer.poll(Duration.ofSeconds(30))) {
                var value = new ByteArrayInputStream(record.value());
                var writer = new ConfluentSchemaRegistryCoder(client()).readSchema(value);
                var reader = new GenericDatumReader<>(writer, COMPATIBLE.rawSchema());
                report("consume with the new schema", () -> reader.read(null, DecoderFactory.get().binaryDecoder(value, null)));
            }
        }
    }

    static void read() throws Exception {
        report("subjects", () -> client().getAllSubjects());
        report("versions", () -> client().getAllVersions(SUBJECT));
        report("id of a schema", () -> client().getId(SUBJECT, COMPATIBLE));
        report("version of a schema", () -> client().getVersion(SUBJECT, FIRST));
        report("id of an unknown schema", () -> client().getId(SUBJECT, INCOMPATIBLE));
        report("latest version", () -> client().getLatestSchemaMetadata(SUBJECT).getVersion());
        report("stored text is the client's", () -> client().getSchemaMetadata(SUBJECT, 2).getSchema().equals(COMPATIBLE.canonicalString()));
        report("unknown id", () -> client().getSchemaById(99));
        report("subjects of an id", () -> client().getAllSubjectsById(1));
        report("version of an id", () -> client().getAllVersionsById(2).iterator().next().getVersion());
        report("latest schemas", () -> client().getSchemas("orders", false, true).equals(List.of(COMPATIBLE)));
    }

    static void reference() throws Exception {
        var references = List.of(new SchemaReference("shop.Order", SUBJECT, 1));
        var text = "{'type': 'array', 'items': 'shop.Order'}".replace('\'', '"');
        var list = new AvroSchema(text, references, Map.of("shop.Order", FIRST.canonicalString()), null);

        report("register with a reference", () -> client().register("lists", list));
        report("resolve the reference", () -> client().getSchemaById(3).rawSchema());
        report("delete a referenced version", () -> client().deleteSchemaVersion(SUBJECT, "1"));
        report("delete the referrer", () -> client().deleteSubject("lists"));
    }

    static void configure() throws Exception {
        report("global level", () -> client().getCompatibility(null));
        report("unset level", () -> client().getCompatibility(SUBJECT));
        report("set the level", () -> client().updateCompatibility(SUBJECT, "NONE"));
        report("register an incompatible schema at NONE", () -> client().register(SUBJECT, INCOMPATIBLE));
        client().deleteCompatibility(SUBJECT);
        report("deleted level", () -> client().getCompatibility(SUBJECT));

        report("global mode", () -> client().getMode());
        report("set a mode", () -> client().setMode("IMPORT", "imported"));
        report("import", () -> client().register("imported", new AvroSchema("\"long\""), 5, 100));
        report("imported versions", () -> client().getAllVersions("imported"));
        client().deleteMode("imported");
        report("deleted mode", () -> client().getMode("imported"));
    }

    static void delete() throws Exception {
        report("delete a version", () -> client().deleteSchemaVersion(SUBJECT, "3"));
        report("delete a subject", () -> client().deleteSubject(SUBJECT));
        report("live subjects", () -> client().getAllSubjects());
        report("all subjects", () -> client().getAllSubjects(true));
        report("soft-deleted id", () -> client().getSchemaById(2).equals(COMPATIBLE));
        report("delete permanently", () -> client().deleteSubject("lists", true));
        report("hard-deleted id", () -> client().getSchemaById(3));
    }

    static AvroSchema order(String moreFields) {
        var text = "{'type': 'record', 'name': 'shop.Order', 'fields': [{'name': 'id', 'type': 'int'}" + moreFields + "]}";
        return new AvroSchema(text.replace('\'', '"'));
    }

    // A client with empty caches, so that every step asks the registry.
    static SchemaRegistryClient client() {
        return newClient(password);
    }

    static SchemaRegistryClient newClient(String password) {
        var config = Map.of("basic.auth.credentials.source", "USER_INFO", "basic.auth.user.info", user + ":" + password);
        return new CachedSchemaRegistryClient(url, 10, config);
    }

    static void report(String step, Callable<Object> call) throws Exception {
        Object outcome;
        try {
            outcome = call.call();
        } catch (RestClientException error) {
            outcome = "status " + error.getStatus() + ", error " + error.getErrorCode();
        } catch (ExecutionException error) {
            outcome = error.getCause().getClass().getSimpleName() + ": " + error.getCause().getMessage();
        }

        System.out.println(step + ": " + outcome);
    }
}
