package main

// Adapter for sarama, which uses one consumer per partition and one session per group generation.

import (
	"context"
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"fmt"
	"io"
	"log"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

type saramaClient struct {
	bootstrap []string
	security  *Security
	admin     sarama.ClusterAdmin
	client    sarama.Client
}

func (s saramaClient) config() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Metadata.Retry.Max = 100
	config.Producer.Retry.Max = 1000
	config.Producer.Flush.Frequency = 20 * time.Millisecond
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = func(topic string) sarama.Partitioner {
		return saramaPartitioner{sarama.NewRandomPartitioner(topic)}
	}
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false
	config.Consumer.Group.Session.Timeout = 10 * time.Second
	config.Consumer.Group.Heartbeat.Interval = 500 * time.Millisecond
	if s.security != nil {
		s.secure(config)
	}
	return config
}

func (s saramaClient) secure(config *sarama.Config) {
	config.Metadata.Retry.Max = 3
	config.Net.TLS.Enable = true
	// The error was already checked when the client was opened.
	config.Net.TLS.Config, _ = s.security.tls()
	if s.security.Mechanism == "" {
		return
	}
	config.Net.SASL.Enable = true
	config.Net.SASL.Mechanism = sarama.SASLMechanism(s.security.Mechanism)
	config.Net.SASL.User, config.Net.SASL.Password = s.security.User, s.security.Password
	config.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient {
		if s.security.Mechanism == sarama.SASLTypeSCRAMSHA256 {
			return &saramaScram{hash: sha256.New}
		}
		return &saramaScram{hash: sha512.New}
	}
}

// saramaScram implements SCRAM with the library that sarama's examples use.
type saramaScram struct {
	hash scram.HashGeneratorFcn
	*scram.ClientConversation
}

func (s *saramaScram) Begin(user, password, authorization string) error {
	client, err := s.hash.NewClient(user, password, authorization)
	if err == nil {
		s.ClientConversation = client.NewConversation()
	}
	return err
}

func openSarama(bootstrap string, security *Security) (Client, error) {
	sarama.Logger = log.New(io.Discard, "", 0)
	opened := saramaClient{bootstrap: []string{bootstrap}, security: security}
	if security != nil {
		if _, err := security.tls(); err != nil {
			return nil, err
		}
	}
	var err error
	if opened.client, err = sarama.NewClient(opened.bootstrap, opened.config()); err != nil {
		return nil, err
	}
	opened.admin, err = sarama.NewClusterAdminFromClient(opened.client)
	return opened, err
}

func (s saramaClient) Create(topic string, partitions int, configs map[string]string) error {
	detail := &sarama.TopicDetail{NumPartitions: int32(partitions), ReplicationFactor: 1, ConfigEntries: map[string]*string{}}
	for name, value := range configs {
		detail.ConfigEntries[name] = &value
	}
	return s.admin.CreateTopic(topic, detail, false)
}

func (s saramaClient) Describe(topic string) (int, error) {
	topics, err := s.admin.DescribeTopics([]string{topic})
	if err != nil {
		return 0, err
	}
	return len(topics[0].Partitions), nil
}

func (s saramaClient) Topics() ([]string, error) {
	topics, err := s.admin.ListTopics()
	names := []string{}
	for name := range topics {
		names = append(names, name)
	}
	return names, err
}

func (s saramaClient) Configs(topic string) (map[string]string, error) {
	entries, err := s.admin.DescribeConfig(sarama.ConfigResource{Type: sarama.TopicResource, Name: topic})
	values := map[string]string{}
	for _, entry := range entries {
		values[entry.Name] = entry.Value
	}
	return values, err
}

func (s saramaClient) Delete(topic string) error {
	return s.admin.DeleteTopic(topic)
}

func (s saramaClient) Since(topic string, timestamp int64) (int64, error) {
	return s.client.GetOffset(topic, 0, timestamp)
}

var saramaCodecs = map[string]sarama.CompressionCodec{
	"none": sarama.CompressionNone, "gzip": sarama.CompressionGZIP, "snappy": sarama.CompressionSnappy,
	"lz4": sarama.CompressionLZ4, "zstd": sarama.CompressionZSTD,
}

// saramaPartitioner uses the record's explicit partition, if it has one.
type saramaPartitioner struct{ sarama.Partitioner }

func (p saramaPartitioner) Partition(message *sarama.ProducerMessage, count int32) (int32, error) {
	if 0 <= message.Partition {
		return message.Partition, nil
	}
	return p.Partitioner.Partition(message, count)
}

type saramaProducer struct {
	producer sarama.AsyncProducer
	answers  sync.WaitGroup
	waiting  sync.WaitGroup
}

func (s saramaClient) Producer(codec, acks string) (Producer, error) {
	config := s.config()
	config.Producer.Compression = saramaCodecs[codec]
	config.Producer.RequiredAcks = sarama.WaitForLocal
	if acks == "all" {
		config.Producer.RequiredAcks = sarama.WaitForAll
		config.Producer.Idempotent = true
		config.Net.MaxOpenRequests = 1
	}
	producer, err := sarama.NewAsyncProducer(s.bootstrap, config)
	if err != nil {
		return nil, err
	}
	started := &saramaProducer{producer: producer}
	started.answers.Go(func() {
		for message := range producer.Successes() {
			started.answered(message, nil)
		}
	})
	started.answers.Go(func() {
		for failed := range producer.Errors() {
			started.answered(failed.Msg, failed.Err)
		}
	})
	return started, nil
}

func (p *saramaProducer) answered(message *sarama.ProducerMessage, err error) {
	message.Metadata.(func(int32, int64, error))(message.Partition, message.Offset, err)
	p.waiting.Done()
}

func (p *saramaProducer) Send(topic string, record Record, done func(int32, int64, error)) {
	sent := &sarama.ProducerMessage{Topic: topic, Partition: -1, Metadata: done}
	if record.Key != nil {
		sent.Key = sarama.StringEncoder(*record.Key)
	}
	if record.Value != nil {
		sent.Value = sarama.StringEncoder(*record.Value)
	}
	if record.Partition != nil {
		sent.Partition = *record.Partition
	}
	if record.Timestamp != nil {
		sent.Timestamp = time.UnixMilli(*record.Timestamp)
	}
	for _, header := range record.Headers {
		sent.Headers = append(sent.Headers, sarama.RecordHeader{Key: []byte(*header[0]), Value: bytesOf(header[1])})
	}
	p.waiting.Add(1)
	p.producer.Input() <- sent
}

func (p *saramaProducer) Close() error {
	// A closing producer does not retry, so wait for all responses first.
	p.waiting.Wait()
	p.producer.AsyncClose()
	p.answers.Wait()
	return nil
}

func (s saramaClient) Transact(topic, group string, transactions [][]string) (bool, error) {
	config := s.config()
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Idempotent = true
	config.Producer.Transaction.ID = "matrix"
	config.Net.MaxOpenRequests = 1
	producer, err := sarama.NewSyncProducer(s.bootstrap, config)
	if err != nil {
		return false, err
	}
	for number, transaction := range transactions {
		err := producer.BeginTxn()
		for _, value := range transaction[1:] {
			_, _, failed := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Partition: 0, Value: sarama.StringEncoder(value)})
			err = errors.Join(err, failed)
		}
		offset := &sarama.PartitionOffsetMetadata{Partition: 0, Offset: int64(number) + 1}
		err = errors.Join(err, producer.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{topic: {offset}}, group))
		end := producer.AbortTxn
		if transaction[0] == "commit" {
			end = producer.CommitTxn
		}
		if err = errors.Join(err, end()); err != nil {
			return false, err
		}
	}
	return true, producer.Close()
}

func fromSarama(message *sarama.ConsumerMessage) Record {
	timestamp := message.Timestamp.UnixMilli()
	taken := Record{&message.Partition, message.Offset, &timestamp, textOf(message.Key), textOf(message.Value), [][2]*string{}}
	for _, header := range message.Headers {
		taken.Headers = append(taken.Headers, [2]*string{textOf(header.Key), textOf(header.Value)})
	}
	return taken
}

type saramaReader struct {
	consumer   sarama.Consumer
	partitions map[int32]sarama.PartitionConsumer
	ended      sync.WaitGroup
}

func (s saramaClient) Reader(topic string, partitions, paused []int32, take func(Record)) (Reader, error) {
	consumer, err := sarama.NewConsumer(s.bootstrap, s.config())
	if err != nil {
		return nil, err
	}
	reader := &saramaReader{consumer: consumer, partitions: map[int32]sarama.PartitionConsumer{}}
	for _, partition := range partitions {
		one, err := consumer.ConsumePartition(topic, partition, sarama.OffsetOldest)
		if err != nil {
			return nil, errors.Join(err, reader.Close())
		}
		reader.partitions[partition] = one
	}
	for _, partition := range paused {
		reader.partitions[partition].Pause()
	}
	for _, one := range reader.partitions {
		reader.ended.Go(func() {
			for message := range one.Messages() {
				take(fromSarama(message))
			}
		})
	}
	return reader, nil
}

func (r *saramaReader) Resume(partition int32) error {
	r.partitions[partition].Resume()
	return nil
}

func (r *saramaReader) Close() error {
	for _, one := range r.partitions {
		one.AsyncClose()
	}
	r.ended.Wait()
	return r.consumer.Close()
}

// saramaMember receives the library's callbacks at the start and end of each generation.
type saramaMember struct {
	ownership
	group sarama.ConsumerGroup
	topic string
	take  func(Record)
	leave context.CancelFunc
	ended sync.WaitGroup
}

func (s saramaClient) Member(group, topic, protocol string, take func(Record)) (Member, error) {
	if protocol != "classic" {
		return nil, Unsupported("classic protocol only")
	}
	joined, err := sarama.NewConsumerGroup(s.bootstrap, group, s.config())
	if err != nil {
		return nil, err
	}
	member := &saramaMember{group: joined, topic: topic, take: take}
	staying, leave := context.WithCancel(background)
	member.leave = leave
	member.ended.Go(func() {
		for staying.Err() == nil {
			err := joined.Consume(staying, []string{topic}, member)
			if err != nil && staying.Err() == nil {
				member.note(nil, err)
				time.Sleep(200 * time.Millisecond)
			}
		}
	})
	return member, nil
}

func (m *saramaMember) Setup(session sarama.ConsumerGroupSession) error {
	own := []string{}
	for _, partition := range session.Claims()[m.topic] {
		own = append(own, fmt.Sprintf("%s-%d", m.topic, partition))
	}
	m.note(own, nil)
	return nil
}

func (m *saramaMember) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		m.take(fromSarama(message))
		session.MarkMessage(message, "")
		if len(claim.Messages()) == 0 {
			session.Commit()
		}
	}
	return nil
}

func (m *saramaMember) Cleanup(session sarama.ConsumerGroupSession) error {
	session.Commit()
	m.note(nil, nil)
	return nil
}

func (m *saramaMember) Close() error {
	m.leave()
	m.ended.Wait()
	return m.group.Close()
}
