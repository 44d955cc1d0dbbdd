import { send } from "../../api/client";
import type { Encryption as Keys } from "../../api/security";
import { Card } from "../../components/Card";
import { openDialog } from "../../components/Dialog";
import { Facts } from "../../components/Facts";
import { Form } from "../../components/Form";
import { Page } from "../../components/Page";
import { Empty, Loaded, Notice } from "../../components/States";
import { dateTime } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { hasAccess } from "../../lib/session";

function openRotate(): void {
  const rotate = async () => {
    const { node_id } = await send<Keys>("POST", "store/encryption/rotate");
    return `${node_id} has a new data key.`;
  };
  openDialog(
    "Rotate keys",
    <Form submit="Rotate" action={rotate}>
      <p>
        This node reloads its root keys, and encrypts new writes with a new data key. Stored data is
        not rewritten.
      </p>
    </Form>,
  );
}

function KeyFacts({ keys }: { keys: Keys }) {
  if (!keys.enabled) {
    return (
      <Empty title="Encryption at rest is off">
        Start the node with <code>--encryption-key-file</code> or{" "}
        <code>--encryption-key-command</code>.
      </Empty>
    );
  }
  const problem = keys.problem ?? keys.archive?.problem;
  return (
    <>
      {problem && <Notice tone="bad">{problem}</Notice>}
      <Card title={`Keys of ${keys.node_id}`}>
        <Facts
          items={[
            ["Root key", <code>{keys.root_key_id}</code>],
            ["Data key", <code>{keys.data_key_id}</code>],
            ["Created", keys.data_key_created_at && dateTime(keys.data_key_created_at)],
            ["Data keys", keys.data_keys],
            ["Archive key", keys.archive?.data_key_id && <code>{keys.archive.data_key_id}</code>],
          ]}
        />
      </Card>
    </>
  );
}

export function Encryption() {
  const polled = usePoll<Keys>("store/encryption", 5000);
  return (
    <Page
      title="Encryption"
      about="The keys of the node that serves this page. Their ids are public fingerprints."
      actions={
        polled.data?.enabled &&
        hasAccess("admin") && <button onClick={openRotate}>Rotate keys</button>
      }
    >
      <Loaded from={polled} what="the keys">
        {(keys) => <KeyFacts keys={keys} />}
      </Loaded>
    </Page>
  );
}
