# A mounted server.properties below the variables, and stores whose passwords are in files, one of them saved by Windows.
services:
  broker:
    image: ottla
    volumes:
      - mounted:/mnt/shared/config
      - ../../../../crates/tls/tests/stores:/etc/kafka/secrets
    environment:
      KAFKA_ADVERTISED_LISTENERS: SSL://localhost:9092
      KAFKA_SSL_KEYSTORE_FILENAME: server.jks
      KAFKA_SSL_KEYSTORE_CREDENTIALS: ../../../mnt/shared/config/store-password
      KAFKA_SSL_KEY_CREDENTIALS: ../../../mnt/shared/config/key-password
      KAFKA_SSL_TRUSTSTORE_FILENAME: trust.jks
      KAFKA_SSL_TRUSTSTORE_CREDENTIALS: ../../../mnt/shared/config/store-password
    healthcheck:
      test: kafka-topics.sh --bootstrap-server localhost:9092 --command-config /mnt/shared/config/client.properties --list
