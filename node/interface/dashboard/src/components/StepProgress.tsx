import { Button, Progress } from "@mantine/core";
import type { Step } from "../api/streams";
import { bytes, capitalize } from "../format";

export function StepProgress({ step: { task, done = 0, total = 0, cancel } }: { step: Step }) {
  return (
    <div className="progress">
      <div className="actions">
        <span role="status">{capitalize(task)}…</span>
        <span className="muted">{total > 0 && `${bytes(done)} of ${bytes(total)}`}</span>
        {cancel && (
          <Button size="compact-sm" variant="default" onClick={cancel}>
            Cancel upload
          </Button>
        )}
      </div>
      <Progress aria-label={task} value={total > 0 ? (100 * done) / total : 100} animated={total === 0} />
    </div>
  );
}
