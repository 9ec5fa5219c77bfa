// A Flink job that copies the topic "input" to "output" exactly once. Arguments: bootstrap servers, a work directory.

import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.connector.kafka.source.reader.deserializer.KafkaRecordDeserializationSchema;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;

public final class Copy {
    private static final AtomicBoolean HAS_FAILED = new AtomicBoolean();

    public static void main(String[] arguments) throws Exception {
        Configuration config = Configuration.fromMap(Map.of(
                "parallelism.default", "2",
                "execution.checkpointing.interval", "2s",
                "execution.checkpointing.dir", "file://" + arguments[1] + "/checkpoints",
                "restart-strategy.type", "fixed-delay",
                "restart-strategy.fixed-delay.attempts", "10",
                "rest.bind-address", "127.0.0.1",
                "rest.bind-port", "0",
                "jobmanager.bind-host", "127.0.0.1",
                "taskmanager.bind-host", "127.0.0.1",
                "pekko.ask.timeout", "120s"));
        KafkaSource<Tuple2<String, String>> source = KafkaSource.<Tuple2<String, String>>builder()
                .setBootstrapServers(arguments[0])
                .setTopics("input")
                .setGroupId("flink")
                .setStartingOffsets(OffsetsInitializer.earliest())
                .setDeserializer(new Decoder())
                .build();
        KafkaSink<Tuple2<String, String>> sink = KafkaSink.<Tuple2<String, String>>builder()
                .setBootstrapServers(arguments[0])
                .setRecordSerializer(new Encoder())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("flink")
                // Flink's default of one hour exceeds the broker's default transaction.max.timeout.ms.
                .setProperty("transaction.timeout.ms", "600000")
                .build();
        StreamExecutionEnvironment environment = StreamExecutionEnvironment.getExecutionEnvironment(config);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "input").sinkTo(sink);
        environment.execute("copy");
    }

    private static final class Decoder implements KafkaRecordDeserializationSchema<Tuple2<String, String>> {
        @Override
        public void deserialize(ConsumerRecord<byte[], byte[]> record, Collector<Tuple2<String, String>> out) {
            String value = new String(record.value(), StandardCharsets.UTF_8);
            // Restoring a checkpoint makes the sink resume its prepared transactions and abort the others.
            if (value.equals("8") && !HAS_FAILED.getAndSet(true)) {
                throw new IllegalStateException("deliberate failure");
            }
            out.collect(Tuple2.of(new String(record.key(), StandardCharsets.UTF_8), value));
        }

        @Override
        public TypeInformation<Tuple2<String, String>> getProducedType() {
            return Types.TUPLE(Types.STRING, Types.STRING);
        }
    }

    private static final class Encoder implements KafkaRecordSerializationSchema<Tuple2<String, String>> {
        @Override
        public ProducerRecord<byte[], byte[]> serialize(Tuple2<String, String> record, KafkaSinkContext context, Long timestamp) {
            return new ProducerRecord<>("output", record.f0.getBytes(StandardCharsets.UTF_8), record.f1.getBytes(StandardCharsets.UTF_8));
        }
    }
}
