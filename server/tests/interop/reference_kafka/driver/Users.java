import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialDeletion;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.quota.ClientQuotaFilterComponent;

/** SCRAM credentials and quotas of a user. */
final class Users extends Scenario {
  @Override
  void run() throws Exception {
    var mechanism = pick(List.of(ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512));
    for (int iterations : List.of(4095, 16385, pick(List.of(4096, 8192)))) {
      var info = new ScramCredentialInfo(mechanism, iterations);
      step("create " + info, () -> admin.alterUserScramCredentials(
          List.of(new UserScramCredentialUpsertion(name, info, PASSWORD))).all());
    }
    inspect(mechanism);
    var entity = new ClientQuotaEntity(Map.of("user", name));
    var filter = ClientQuotaFilter.containsOnly(
        List.of(ClientQuotaFilterComponent.ofEntity("user", name)));
    String key = pick(List.of("producer_byte_rate", "consumer_byte_rate"));
    for (Double rate : Arrays.asList(-1.0, 0.0, 1.5, 1e6 + random.nextInt(99), null)) {
      var ops = List.of(new ClientQuotaAlteration.Op(key, rate));
      if (step(key + "=" + rate, () -> admin.alterClientQuotas(
          List.of(new ClientQuotaAlteration(entity, ops))).all()).equals("ok")) {
        settle();
      }
      step("quotas", () -> admin.describeClientQuotas(filter).entities());
    }
    var client = new ClientQuotaAlteration(new ClientQuotaEntity(Map.of("client-id", name)),
        List.of(new ClientQuotaAlteration.Op(key, 1e6)));
    step("quota of a client id", () -> admin.alterClientQuotas(List.of(client)).all());
    for (int i = 0; i < 2; i++) {
      step("delete", () -> admin.alterUserScramCredentials(
          List.of(new UserScramCredentialDeletion(name, mechanism))).all());
    }
    inspect(mechanism);
  }

  private void inspect(ScramMechanism mechanism) throws Exception {
    settle();
    step("describe", () -> admin.describeUserScramCredentials(List.of(name)).description(name));
    try (var user = Admin.create(login(name, mechanism.mechanismName()))) {
      step("log in", () -> user.describeCluster().nodes().get().size());
    }
  }
}
