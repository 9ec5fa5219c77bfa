"""A Quix Streams application that writes each key's running count from the topic "input" to "output", exactly once.

Arguments: bootstrap servers, the state directory.
"""

import sys

from quixstreams import Application


def count(_value, state):
    total = state.get("count", 0) + 1
    state.set("count", total)
    return str(total)


app = Application(
    broker_address=sys.argv[1],
    state_dir=sys.argv[2],
    consumer_group="quix",
    auto_offset_reset="earliest",
    processing_guarantee="exactly-once",
    commit_interval=2,
    # A static member replaces its killed predecessor without waiting for the session timeout.
    consumer_extra_config={"group.instance.id": "only"},
)
source = app.topic("input", value_deserializer="str")
app.dataframe(source).apply(count, stateful=True).to_topic(app.topic("output", value_serializer="str"))
app.run()
