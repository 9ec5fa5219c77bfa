// Transfers money between accounts: each debit and its credit are in one transaction.

import com.fasterxml.jackson.databind.JsonNode;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Random;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.ByteArraySerializer;

final class Bank {
    private final String bootstrap;

    Bank(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    void register(Map<String, Driver.Command> commands) {
        commands.put("transfer", this::transfer);
    }

    /** Makes "count" transfers in "topic" and aborts a quarter of them; after a failure a new producer continues. */
    private JsonNode transfer(JsonNode arguments) {
        String topic = arguments.path("topic").asText();
        Random random = new Random(arguments.path("seed").asLong());
        long deadline = System.currentTimeMillis() + 150_000;
        int done = 0;
        int begun = 0;
        int failures = 0;
        while (done < arguments.path("count").asInt() && System.currentTimeMillis() < deadline) {
            try (KafkaProducer<byte[], byte[]> producer =
                    new KafkaProducer<>(Driver.config(bootstrap, arguments), new ByteArraySerializer(), new ByteArraySerializer())) {
                producer.initTransactions();
                while (done < arguments.path("count").asInt() && System.currentTimeMillis() < deadline) {
                    int amount = 1 + random.nextInt(100);
                    producer.beginTransaction();
                    begun++;
                    producer.send(entry(topic, random.nextInt(10), amount));
                    producer.send(entry(topic, random.nextInt(10), -amount));
                    if (begun % 4 == 0) {
                        producer.abortTransaction();
                    } else {
                        producer.commitTransaction();
                        done++;
                    }
                }
            } catch (KafkaException error) {
                failures++;
            }
        }
        return Driver.JSON.createObjectNode().put("done", done).put("failures", failures);
    }

    private static ProducerRecord<byte[], byte[]> entry(String topic, int account, int amount) {
        return new ProducerRecord<>(topic, 0, text("account " + account), text(String.valueOf(amount)));
    }

    private static byte[] text(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }
}
