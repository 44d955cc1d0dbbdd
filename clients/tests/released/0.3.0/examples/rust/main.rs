use sprawl_client::{Client, Message, Start};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new([std::env::var("SPRAWL_URL")?])?;
    let producer = client.producer().build()?;
    producer.publish(Message::new("rust.orders", "hello")).await?;
    let group = client.group("rust").topics(["rust.orders"]).start(Start::Earliest);
    let consumer = group.subscribe().await?;
    let message = consumer.receive().await?;
    println!("{}", str::from_utf8(message.payload()?)?);
    message.ack()?;
    Ok(consumer.close().await?)
}
