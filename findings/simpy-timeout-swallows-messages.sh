#!/usr/bin/env bash
# simpy 4.1.2 (Python): a get() that has timed out still consumes the next message
#
# Guess:   After a timeout get() is over. The next message stays in the Store until somebody asks for it.
# Instead: The get() still waits, ahead of all later ones. The message goes to it, though nobody looks at it any more.
# Matters: A simulated network loses messages that no model of it dropped, and the protocol under test looks worse than
#          it is. "with inbox.get() as message:" ends the wait with the block.
. "$(dirname "$0")/lib/run.sh"
pypi simpy==4.1.2

python - >seen <<'PYTHON'
import simpy


def heartbeats(network, inbox):
    for number in range(1, 7):
        yield network.timeout(15)
        yield inbox.put(number)


def plain(network, inbox, received):
    while True:
        message = inbox.get()
        result = yield message | network.timeout(10)
        if message in result:
            received.append(message.value)


def with_block(network, inbox, received):
    while True:
        with inbox.get() as message:
            result = yield message | network.timeout(10)
        if message in result:
            received.append(message.value)


for node in plain, with_block:
    network = simpy.Environment()
    inbox = simpy.Store(network)
    received = []
    network.process(heartbeats(network, inbox))
    network.process(node(network, inbox, received))
    network.run(until=100)
    print(f"{node.__name__}: received {received}, still in the inbox {inbox.items}")
PYTHON
expect_lines seen <<'END'
plain: received [], still in the inbox []
with_block: received [1, 2, 3, 4, 5, 6], still in the inbox []
END
