"""Produces and consumes with confluent-kafka's serializers, and prints what it observes; see ../README.md."""

import json
import sys

import confluent_kafka
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
    header_schema_id_serializer,
    prefix_schema_id_serializer,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, text_format, timestamp_pb2

BOOTSTRAP, URL, USER, PASSWORD = sys.argv[1:]
TIMEOUT_SECONDS = 30
VALIDATION = {"confluent.value.schema.validation": "true", "ottla.schema.validation.level": "payload"}
ID_LOCATIONS = {"prefix": prefix_schema_id_serializer, "header": header_schema_id_serializer}


class Avro:
    """A record with a referenced type. The second version adds a field with a default."""

    name = "avro"
    money = {"type": "record", "name": "shop.Money", "fields": [{"name": "cents", "type": "long"}]}
    fields = [{"name": "id", "type": "int"}, {"name": "price", "type": "shop.Money"}]
    versions = {
        "first": fields,
        "compatible": fields + [{"name": "note", "type": "string", "default": "none"}],
        "incompatible": fields + [{"name": "owner", "type": "string"}],
    }

    def schema(self, client, version):
        client.register_schema("avro-money", Schema(json.dumps(self.money), "AVRO"))
        order = {"type": "record", "name": "shop.Order", "fields": self.versions[version]}
        return Schema(json.dumps(order), "AVRO", [SchemaReference("shop.Money", "avro-money", 1)])

    def serialize(self, client, version, config, context):
        # The deserializer rejects a value of less than 6 bytes, even if the id is in a header.
        order = {"id": 7, "price": {"cents": 250_000_000}, "note": "gift", "owner": "kim"}
        return AvroSerializer(client, self.schema(client, version), conf=config)(order, context)

    def deserialize(self, client, value, context):
        return AvroDeserializer(client)(value, context)


class Protobuf:
    """A nested message with a map, a referenced import and a built-in one. Descriptors in text need no protoc."""

    name = "protobuf"
    money = """
        name: "shop/money.proto" package: "shop" syntax: "proto3"
        message_type { name: "Money" field { name: "cents" number: 1 type: TYPE_INT64 } }
    """
    order = """
        name: "shop/order.proto" package: "shop" syntax: "proto3"
        dependency: ["shop/money.proto", "google/protobuf/timestamp.proto"]
        message_type { name: "Unused" }
        message_type { name: "Events" nested_type {
            name: "Order"
            field { name: "price" number: 2 type_name: ".shop.Money" }
            field { name: "time" number: 3 type_name: ".google.protobuf.Timestamp" }
            field { name: "tags" number: 4 label: LABEL_REPEATED type_name: ".shop.Events.Order.TagsEntry" }
            nested_type {
                name: "TagsEntry" options { map_entry: true }
                field { name: "key" number: 1 type: TYPE_STRING }
                field { name: "value" number: 2 type: TYPE_STRING }
            }
            %s
        } }
    """
    versions = {
        "first": 'field { name: "id" number: 1 type: TYPE_INT32 }',
        "compatible": 'field { name: "id" number: 1 type: TYPE_INT32 } field { name: "note" number: 5 type: TYPE_STRING }',
        "incompatible": 'field { name: "id" number: 1 type: TYPE_DOUBLE }',
    }

    def message_class(self, version):
        pool = descriptor_pool.DescriptorPool()
        pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)

        for text in [self.money, self.order % self.versions[version]]:
            # protoc writes the label of every field, and the kind of a named type.
            text = text.replace("type_name:", "type: TYPE_MESSAGE type_name:")
            file = text_format.Parse(text, descriptor_pb2.FileDescriptorProto())
            set_labels(file.message_type)
            pool.Add(file)

        return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Events.Order"))

    def serialize(self, client, version, config, context):
        order = {"id": 7, "price": {"cents": 250}, "time": "2020-01-02T03:04:05Z", "tags": {"a": "b"}, "note": "gift"}
        message_class = self.message_class(version)
        message = json_format.ParseDict(order, message_class(), ignore_unknown_fields=True)
        return ProtobufSerializer(message_class, client, config)(message, context)

    def deserialize(self, client, value, context):
        deserializer = ProtobufDeserializer(self.message_class("compatible"), schema_registry_client=client)
        return json_format.MessageToDict(deserializer(value, context))


class Json:
    """A closed object with a referenced schema. The second version adds an optional property."""

    name = "json"
    money = {"type": "object", "properties": {"cents": {"type": "integer"}}}
    properties = {"id": {"type": "integer"}, "price": {"$ref": "money.json"}}
    versions = {
        "first": properties,
        "compatible": properties | {"note": {"type": "string"}},
        "incompatible": {"id": {"type": "integer"}},
    }

    def schema(self, client, version):
        client.register_schema("json-money", Schema(json.dumps(self.money), "JSON"))
        order = {"title": "Order", "type": "object", "properties": self.versions[version], "additionalProperties": False}
        return Schema(json.dumps(order), "JSON", [SchemaReference("money.json", "json-money", 1)])

    def serialize(self, client, version, config, context):
        order = {"id": 7, "price": {"cents": 250}, "note": "gift"}
        order = {name: order[name] for name in self.versions[version]}
        return JSONSerializer(self.schema(client, version), client, conf=config)(order, context)

    def deserialize(self, client, value, context):
        return JSONDeserializer(None, schema_registry_client=client)(value, context)


def main():
    report("version", confluent_kafka.__version__)
    report("no password", error_of(SchemaRegistryClient({"url": URL}).get_subjects))
    report("wrong password", error_of(new_client("wrong").get_subjects))

    kinds = [Avro(), Protobuf(), Json()]
    admin = AdminClient({"bootstrap.servers": BOOTSTRAP})
    for created in admin.create_topics([NewTopic(kind.name, 1, config=VALIDATION) for kind in kinds]).values():
        created.result(TIMEOUT_SECONDS)

    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    for kind in kinds:
        produce_valid(producer, kind)
        produce_invalid(producer, kind)
        consume(kind)

    report("subjects", sorted(new_client().get_subjects()))


def produce_valid(producer, kind):
    for version, location, config in [
        ("first", "prefix", {}),
        ("compatible", "header", {}),
        ("first", "header", {"auto.register.schemas": False}),
        # With `use.latest.version`, the Protobuf serializer finds only top-level messages.
        ("compatible", "prefix", {"auto.register.schemas": False, "use.latest.version": kind.name != "protobuf"}),
    ]:
        context = SerializationContext(kind.name, MessageField.VALUE, [])
        config["schema.id.serializer"] = ID_LOCATIONS[location]
        value = kind.serialize(new_client(), version, config, context)
        report(f"{kind.name}, {version} version, id in the {location}", send(producer, value, context))


def produce_invalid(producer, kind):
    context = SerializationContext(kind.name, MessageField.VALUE, [])
    report(f"{kind.name}, incompatible version", error_of(lambda: kind.serialize(new_client(), "incompatible", {}, context)))

    value = kind.serialize(new_client(), "first", {}, context)
    report(f"{kind.name}, plain text", send(producer, b"plain text", context))
    report(f"{kind.name}, truncated payload", send(producer, value[:-1], context))


def consume(kind):
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(kind.name, 0, 0)])
    _, end = consumer.get_watermark_offsets(TopicPartition(kind.name, 0), TIMEOUT_SECONDS)

    for record in consumer.consume(end, TIMEOUT_SECONDS):
        context = SerializationContext(kind.name, MessageField.VALUE, record.headers())
        order = kind.deserialize(new_client(), record.value(), context)
        headers = [name for name, _ in record.headers() or []]
        report(f"{kind.name}, offset {record.offset()}", f"{json.dumps(order, sort_keys=True)} {headers}")

    consumer.close()


def send(producer, value, context):
    """Returns the record's offset, or the error."""
    outcomes = []

    def on_delivery(error, record):
        outcomes.append(f"{error.name()}: {error.str()}" if error else f"offset {record.offset()}")

    producer.produce(context.topic, value, headers=context.headers, on_delivery=on_delivery)
    producer.flush(TIMEOUT_SECONDS)
    return outcomes[0]


def new_client(password=PASSWORD):
    """A client with empty caches, so that every step asks the registry."""
    return SchemaRegistryClient({"url": URL, "basic.auth.user.info": f"{USER}:{password}"})


def error_of(call):
    try:
        return f"no error, but {call()}"
    except SchemaRegistryError as error:
        return f"status {error.http_status_code}, error {error.error_code}"


def set_labels(messages):
    for message in messages:
        set_labels(message.nested_type)
        for field in message.field:
            if not field.HasField("label"):
                field.label = field.LABEL_OPTIONAL


def report(step, outcome):
    print(f"{step}: {outcome}")


main()
