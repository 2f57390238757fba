#!/usr/bin/env bash
# nats-py 2.17.0 with NATS 2.9.10: a put that timed out while disconnected is sent later, and overwrites a newer value
#
# Guess:   A put that times out before the client could send it is discarded.
# Instead: The put stays in the client's reconnect buffer. The client sends the put when it reconnects, although its
#          caller has already received the error.
# Matters: An abandoned write replaces a write that was acknowledged after the timeout, and nobody is notified.
. "$(dirname "$0")/lib/run.sh"
debian nats-server=2.9.10-1+b3
pypi nats-py==2.17.0
port=$(free_port)
serve nats nats-server --addr 127.0.0.1 --port "$port" --jetstream --store_dir data
await 60 listens "$port"

python - "$port" "$(free_port)" >seen <<'EOF'
import asyncio, sys
import nats

port, proxy_port = sys.argv[1:]
connections = []

async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()

async def forward(reader, writer):
    connections.append(writer)
    server_reader, server_writer = await asyncio.open_connection("127.0.0.1", port)
    await asyncio.gather(copy(reader, server_writer), copy(server_reader, writer))

async def ignore(error):
    pass

async def main():
    proxy = await asyncio.start_server(forward, "127.0.0.1", proxy_port)
    a = await nats.connect(f"nats://127.0.0.1:{proxy_port}", error_cb=ignore)
    b = await nats.connect(f"nats://127.0.0.1:{port}")
    bucket_a = await a.jetstream().create_key_value(bucket="settings")
    bucket_b = await b.jetstream().key_value("settings")

    proxy.close()
    connections.pop().close()
    while not a.is_reconnecting:
        await asyncio.sleep(0.01)
    try:
        await bucket_a.put("color", b"old")
    except nats.errors.TimeoutError as error:
        print("A puts old while disconnected:", error)
    print("B puts new: revision", await bucket_b.put("color", b"new"))

    proxy = await asyncio.start_server(forward, "127.0.0.1", proxy_port)
    while not a.is_connected:
        await asyncio.sleep(0.01)
    await bucket_a.put("another-key", b"")  # This put is acknowledged after everything that A sent before.
    entry = await bucket_b.get("color")
    print(f"B reads after A has reconnected: {entry.value.decode()}, revision {entry.revision}")
    await a.close()
    await b.close()

asyncio.run(asyncio.wait_for(main(), 60))
EOF
expect_lines seen <<'EOF'
A puts old while disconnected: nats: timeout
B puts new: revision 1
B reads after A has reconnected: old, revision 2
EOF
