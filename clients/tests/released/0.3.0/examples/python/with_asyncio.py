import asyncio
import os

import sprawl


async def main() -> None:
    async with sprawl.AsyncClient(os.environ["SPRAWL_URL"]) as client:
        consumer = await client.subscribe("mailer", "mail")
        receipt = await client.producer().send("mail", "hello")  # Waits for buffer space.
        print(await receipt)  # Waits until the message is stored.
        async for message in consumer:
            print(message.payload)
            message.ack()
            break


asyncio.run(main())
