import dev.sprawl.client.*;
public class Example {
  public static void main(String[] args) {
    try (var client = SprawlClient.create(System.getenv("SPRAWL_URL"))) {
      client.producer().build().send("hello.java", "hello").join();
      var consumer = client.group("greeters", "hello.java").from(StartPosition.EARLIEST).build();
      consumer.run(message -> { System.out.println(message.text()); consumer.close(); });
    }
  }
}
