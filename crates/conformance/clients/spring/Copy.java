// A transactional Spring listener that copies the topic "input" to "output". Argument: bootstrap servers.

import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.kafka.annotation.EnableKafka;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.core.ProducerFactory;
import org.springframework.kafka.transaction.KafkaTransactionManager;

@Configuration(proxyBeanMethods = false)
@EnableKafka
public class Copy {
    private static String bootstrap;

    public static void main(String[] arguments) {
        bootstrap = arguments[0];
        new AnnotationConfigApplicationContext(Copy.class);
    }

    @Bean
    ProducerFactory<String, String> producers() {
        var producers = new DefaultKafkaProducerFactory<>(
                Map.<String, Object>of("bootstrap.servers", bootstrap), new StringSerializer(), new StringSerializer());
        producers.setTransactionIdPrefix("spring-");
        return producers;
    }

    @Bean
    ConcurrentKafkaListenerContainerFactory<String, String> kafkaListenerContainerFactory(ProducerFactory<String, String> producers) {
        // A static member replaces its killed predecessor without waiting for the session timeout.
        Map<String, Object> config = Map.of(
                "bootstrap.servers", bootstrap,
                "group.instance.id", "only",
                "auto.offset.reset", "earliest",
                "isolation.level", "read_committed");
        var containers = new ConcurrentKafkaListenerContainerFactory<String, String>();
        containers.setConsumerFactory(new DefaultKafkaConsumerFactory<>(config, new StringDeserializer(), new StringDeserializer()));
        containers.setBatchListener(true);
        containers.getContainerProperties().setKafkaAwareTransactionManager(new KafkaTransactionManager<>(producers));
        return containers;
    }

    @Bean
    Listener listener(ProducerFactory<String, String> producers) {
        return new Listener(new KafkaTemplate<>(producers));
    }

    public static class Listener {
        private final KafkaTemplate<String, String> template;
        private final AtomicBoolean hasFailed = new AtomicBoolean();

        Listener(KafkaTemplate<String, String> template) {
            this.template = template;
        }

        @KafkaListener(topics = "input", groupId = "spring")
        public void copy(List<ConsumerRecord<String, String>> records) {
            for (ConsumerRecord<String, String> record : records) {
                // Waiting for each record keeps the transaction open for long enough to be interrupted.
                template.send("output", record.key(), record.value()).join();
                // The container aborts the transaction and delivers the batch again.
                if (record.value().equals("3") && !hasFailed.getAndSet(true)) {
                    System.err.println("deliberate failure");
                    throw new IllegalStateException("deliberate failure");
                }
            }
        }
    }
}
