//! RedrivenOnce: two clients redrive chosen and oldest dead letters at once, while nodes fail.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::ConnectorsWorkload;
use super::operator::Operator;
use crate::invariants::wording;
use crate::plan::SimRng;

const LETTERS: u64 = 40;
const ROUNDS: u64 = 12;
const REDRIVE: &str = "/topics/chosen-rejected/redrive";

/// Runs until every letter is redriven. It uses three RNG streams from `stream` on.
pub(super) async fn redrive_all(shared: ConnectorsWorkload, stream: u64) {
    let mut rng = SimRng::new(shared.seed, stream);
    let [mut one, mut other] = [1, 2].map(|at| Operator::new(&shared, stream + at));
    for path in ["/topics/chosen", "/topics/chosen-rejected"] {
        one.insist("PUT", path, &json!({"partitions": 1, "retention": null})).await;
    }
    let headers = json!({"Sprawl-Dead-Topic": "chosen", "Sprawl-Dead-Partition": "0"});
    let letter =
        |n: u64| json!({"id": n.to_string(), "payload": n.to_string(), "headers": headers});
    let batch = json!({"messages": (0..LETTERS).map(letter).collect::<Vec<_>>()});
    one.insist("POST", "/topics/chosen-rejected/partitions/0/append", &batch).await;
    for round in 0..ROUNDS {
        let [first, second] = [(); 2].map(|()| json!({"offsets": [rng.range(0, LETTERS - 1)]}));
        let second = if rng.percent(50) { second } else { json!({"max": 3}) };
        let fault = async {
            sleep(Duration::from_millis(rng.log_range(1, 100))).await;
            let number = rng.range(0, 2);
            let how = rng.range(0, 2);
            if round % 3 == 0
                && let Some(machine) = shared.endpoints.all().into_iter().nth(number as usize)
                && machine.handle().is_some()
            {
                machine.disrupt(how, Duration::from_millis(200));
            }
        };
        let (result, ..) = tokio::join!(
            one.call("POST", REDRIVE, &first),
            other.call("POST", REDRIVE, &second),
            fault
        );
        if result.ok().is_some() && answer(&mut one, "POST", REDRIVE, &first).await["redriven"] != 0
        {
            shared.findings.violated("RedrivenOnce", format!("{first} is still a dead letter"));
        }
        one.next_round().await;
    }
    while answer(&mut one, "POST", REDRIVE, &json!({})).await["left"] != 0 {}
    let mut stored = Vec::<u64>::new();
    loop {
        let path = format!("/topics/chosen/messages?offset={}", stored.len());
        let page = answer(&mut one, "GET", &path, &Value::Null).await;
        let messages = page["messages"].as_array().expect("a page has messages");
        if messages.is_empty() {
            break;
        }
        stored.extend(messages.iter().filter_map(|it| it["payload"].as_str()?.parse::<u64>().ok()));
    }
    stored.sort_unstable();
    if !stored.iter().copied().eq(0..LETTERS) {
        shared
            .findings
            .violated("RedrivenOnce", format!("the topic holds {}", wording::list(&stored)));
    }
}

/// Repeats a request until it succeeds.
pub(super) async fn answer(client: &mut Operator, method: &str, path: &str, body: &Value) -> Value {
    loop {
        if let Some(answer) = client.call(method, path, body).await.ok() {
            return answer.clone();
        }
        client.next_round().await;
    }
}
