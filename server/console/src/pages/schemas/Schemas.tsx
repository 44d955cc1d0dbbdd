import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Empty, Loaded } from "../../components/States";
import { Table } from "../../components/Table";
import { useActions } from "../../lib/actions";
import { usePoll } from "../../lib/poll";
import { href } from "../../lib/route";
import { CompatibilityButton, openRegister } from "./actions";

export function Schemas() {
  const may = useActions();
  return (
    <Page
      title="Schemas"
      about="The subjects of the schema registry."
      actions={
        <>
          <CompatibilityButton />
          {(may.publish || may.manage) && (
            <button class="primary" onClick={() => openRegister()}>
              Register schema
            </button>
          )}
        </>
      }
    >
      <Card>
        <Loaded from={usePoll<string[]>("registry/subjects", 5000)} what="the subjects">
          {(subjects) => (
            <Table<string>
              label="subjects"
              rows={subjects}
              id={(name) => name}
              filter={(name) => name}
              sortBy="Subject"
              columns={[
                {
                  title: "Subject",
                  value: (name) => name,
                  cell: (name) => <a href={href("schemas", name)}>{name}</a>,
                },
              ]}
              empty={
                <Empty title="No subjects yet">
                  Point a Confluent serializer at <code>/registry</code>, or register a schema here.
                </Empty>
              }
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
