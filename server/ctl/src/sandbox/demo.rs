//! The sample traffic of `sandbox --demo`: orders with a consumer and a few dead letters, and
//! sensor readings.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{Client, RequestError};
use crate::models;

const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between two orders, and between two pulls.
const INTERVAL: Duration = Duration::from_millis(200);
/// One in this many orders has no amount, so that the consumer rejects it.
const INVALID_EVERY: usize = 100;
const CUSTOMERS: [&str; 7] = ["ada", "ben", "chen", "dara", "eli", "femi", "gita"];
const ROOMS: [&str; 3] = ["kitchen", "cellar", "attic"];

/// Creates the topics and the subscription, and starts the traffic on the current runtime.
pub(super) async fn start(client: &Client) -> Result<(), RequestError> {
    let node = client.with_retries(RETRY_TIMEOUT);
    // The retention keeps a forgotten sandbox from filling the disk.
    let topic = json!({"partitions": 3, "retention": "1h"});
    for path in ["/topics/demo.orders", "/topics/demo.sensors"] {
        node.request(Method::PUT, path, Some(&topic), Duration::ZERO).await?;
    }
    let subscription = json!({"id": "demo-billing", "topics": ["demo.orders"], "from": "earliest"});
    node.request(Method::POST, "/subscribe", Some(&subscription), Duration::ZERO).await?;
    tokio::spawn(produce(client.clone()));
    tokio::spawn(consume(client.clone()));
    Ok(())
}

async fn produce(client: Client) {
    for number in 1..=usize::MAX {
        let customer = CUSTOMERS[number % CUSTOMERS.len()];
        let amount = (!number.is_multiple_of(INVALID_EVERY)).then_some(5 + number * 37 % 200);
        let order = json!({"order": number, "customer": customer, "amount": amount});
        let room = ROOMS[number % ROOMS.len()];
        let celsius = (180.0 + 40.0 * (number as f64 / 300.0).sin()).round() / 10.0;
        let reading = json!({"room": room, "celsius": celsius});
        let batch = json!([
            {"topic": "demo.orders", "id": number, "key": customer, "payload": order},
            {"topic": "demo.sensors", "id": number, "key": room, "payload": reading},
        ]);
        send(&client, Method::POST, "/publish/batch", Some(&batch)).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn consume(client: Client) {
    let path = "/subscriptions/demo-billing";
    loop {
        let mut pulled =
            send(&client, Method::GET, &format!("{path}/messages?max=100"), None).await;
        let messages = models::take_messages(&mut pulled).unwrap_or_default();
        for message in &messages {
            let message = models::Message::read(message);
            let payload = message.payload.flatten().unwrap_or_default();
            let order: Value = serde_json::from_str(payload).unwrap_or_default();
            let mut body = json!({"tokens": [message.ack_token]});
            let verb = if order["amount"].is_number() {
                "ack"
            } else {
                body["dead_letter"] = true.into();
                "nack"
            };
            send(&client, Method::POST, &format!("{path}/{verb}"), Some(&body)).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Ignores failures, because the user is free to stop nodes and to delete the samples.
async fn send(client: &Client, method: Method, path: &str, body: Option<&Value>) -> Value {
    let result = client.request(method, path, body, Duration::ZERO, RETRY_TIMEOUT).await;
    result.map_or(Value::Null, |response| response.body)
}
