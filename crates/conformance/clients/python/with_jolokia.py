"""Reads MBeans with PyPI's jolokia, as scripts do, and with the patterns of Telegraf's Kafka example. Argument: URL."""

import json
import sys

from jolokia import JolokiaClient

COUNTED = [
    ("kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec,topic=honest", ["Count"]),
    ("kafka.network:type=RequestMetrics,name=RequestsPerSec,request=Heartbeat,version=3", ["Count"]),
    ("kafka.log:type=Log,name=LogEndOffset,topic=honest,partition=0", ["Value"]),
]
TELEGRAF = [
    "kafka.controller:name=*,type=*",
    "kafka.server:name=*,type=ReplicaManager",
    "kafka.server:delayedOperation=*,name=*,type=DelayedOperationPurgatory",
    "kafka.network:name=*,request=*,type=RequestMetrics",
    "kafka.server:name=*,topic=*,type=BrokerTopicMetrics",
    "kafka.log:name=*,partition=*,topic=*,type=Log",
    "kafka.cluster:name=UnderReplicated,partition=*,topic=*,type=Partition",
]

client = JolokiaClient(sys.argv[1])
counted = [
    answer["value"]
    for mbean, attributes in COUNTED
    for answer in client.get_attribute(mbean=mbean, attribute=attributes)
]
found = {}
for pattern in TELEGRAF:
    value = client.session.simple_post(sys.argv[1], {"type": "read", "mbean": pattern}).json()["value"]
    found[pattern] = sorted({name for attributes in value.values() for name in attributes})
leaders = client.search(mbean="kafka.server:name=LeaderCount,*")["value"]
missing = client.get_attribute(mbean="kafka.server:type=Nothing", attribute="Value")["status"]
# kafka.utils has one MBean, which docs/reference/mbeans.md describes.
domains = sorted(name for name in client.list()["value"] if name.startswith("kafka.") and name != "kafka.utils")
print(json.dumps({"counted": counted, "telegraf": found, "leaders": leaders, "missing": missing, "domains": domains}))
