import { Client } from "sprawl-client";

const client = new Client({ nodes: [process.env.SPRAWL_URL ?? "http://127.0.0.1:9070"] });
await client.producer().send("orders", "paid", { key: "customer-7" });
const consumer = await client.consumer({ group: "billing", topics: ["orders"], from: "earliest" });
const message = await consumer.receive();
console.log(message?.key, message?.text);
await message?.ack();
await client.close();
