import type { Recommendations } from "../../api/insight";
import { Card } from "../../components/Card";
import { Page } from "../../components/Page";
import { Loaded, PartialNotice } from "../../components/States";
import { Stats } from "../../components/Stats";
import { count } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { AdviceList } from "./AdviceList";

export function Advice() {
  return (
    <Page
      title="Advice"
      about="What to change, based on the forecasts. Sprawl does not add or remove nodes itself."
    >
      <Loaded from={usePoll<Recommendations>("ai/recommendations", 5000)} what="advice">
        {(advice) => (
          <>
            <PartialNotice of={advice} />
            <Stats
              items={[
                ["Current nodes", count(advice.current_nodes)],
                ["Recommended nodes", count(advice.recommended_nodes)],
                ["Recommendations", count(advice.recommendations.length)],
              ]}
            />
            <Card>
              <AdviceList items={advice.recommendations} />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}
