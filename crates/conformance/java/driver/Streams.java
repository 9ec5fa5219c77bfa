// A Kafka Streams word count with exactly-once semantics; it runs until it is closed or its process exits.

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.Arrays;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.KeyValueStore;

final class Streams {
    private final String bootstrap;
    private KafkaStreams running;

    Streams(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    void register(Map<String, Driver.Command> commands) {
        commands.put("countWords", this::countWords);
        commands.put("streamsState", arguments -> Driver.JSON.createObjectNode().put("state", running.state().name()));
        commands.put("closeStreams", arguments -> {
            return Driver.JSON.createObjectNode().put("closed", running.close(Duration.ofSeconds(30)));
        });
    }

    /** Counts the words in "from" and writes each word's running count to "to". "config" has further properties. */
    private JsonNode countWords(JsonNode arguments) {
        StreamsBuilder topology = new StreamsBuilder();
        topology.stream(arguments.path("from").asText(), Consumed.with(Serdes.String(), Serdes.String()))
                .flatMapValues(line -> Arrays.asList(line.split(" ")))
                .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
                .count(Materialized.<String, Long, KeyValueStore<Bytes, byte[]>>as("counts").withCachingDisabled())
                .toStream()
                .mapValues(String::valueOf)
                .to(arguments.path("to").asText(), Produced.with(Serdes.String(), Serdes.String()));
        Properties config = new Properties();
        config.putAll(Driver.config(bootstrap, arguments));
        config.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        running = new KafkaStreams(topology.build(), config);
        running.setUncaughtExceptionHandler(error -> {
            Steady.ERRORS.add("Streams: " + error + ", caused by " + error.getCause());
            return StreamThreadExceptionResponse.REPLACE_THREAD;
        });
        running.start();
        return Driver.JSON.createObjectNode();
    }
}
