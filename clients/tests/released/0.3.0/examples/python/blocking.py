import os

import sprawl

with sprawl.Client(os.environ["SPRAWL_URL"]) as client:
    consumer = client.join("billing", "orders", sprawl.ConsumerOptions(start="earliest"))
    print(client.producer().send("orders", "hello", key="customer-7").result())
    for message in consumer:
        print(message.payload)
        message.ack()
        break
