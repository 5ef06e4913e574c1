// The buttons in the header of a container's page.

import { Button, Checkbox } from "@mantine/core";
import { Link, useLocation } from "wouter";
import { bodyOf, http } from "../../api/client";
import { ActionButton, DialogButton, type Fields } from "../../components/actions";
import { MIGRATE_BUTTON, TargetInput } from "../../components/migration";
import { toast } from "../../components/Toasts";
import { isDown } from "../../logic/verbs";
import { pathOf, useRights, type View } from "./shared";

export function Controls({ container }: { container: View }) {
  const [, navigate] = useLocation();
  const may = useRights(container);
  if (!may.operate) return null;
  const { name, state, updating } = container;
  const path = pathOf(container.container);
  const mayMove = state === "running" || (state === "stopped" && container.moves_as_files);
  const restart = async () => {
    await http.POST("/v1/containers/{container}/restart", path);
    toast(`Restarted ${name}`);
  };
  const remove = async () => {
    await http.DELETE("/v1/containers/{container}", { params: { ...path.params, query: { force: true } } });
    toast(`Removed ${name}`);
    navigate("/containers");
  };
  return (
    <>
      {mayMove && !updating && <Migrate container={container} />}
      {may.revise && !updating && (
        <Button variant="default" component={Link} href={`/containers/${container.container}/edit`}>
          Edit
        </Button>
      )}
      {state === "running" && !updating && (
        <DialogButton label="Restart" title={`Restart ${name}?`} action={restart}>
          <p>Its memory and connections are lost. Its address, files and log stay.</p>
        </DialogButton>
      )}
      {state === "running" && !updating && container.kind === "stateful" && (
        <ActionButton
          action={() => http.POST(`/v1/containers/{container}/${container.asleep ? "wake" : "sleep"}`, path)}
        >
          {container.asleep ? "Wake" : "Sleep"}
        </ActionButton>
      )}
      {isDown(container) && (
        <ActionButton variant="filled" action={() => http.POST("/v1/containers/{container}/start", path)}>
          Start
        </ActionButton>
      )}
      {(!isDown(container) || container.ending?.crash_loop) && (
        <DialogButton
          label="Stop"
          title={`Stop ${name}?`}
          danger
          button={{ className: undefined }}
          action={() => http.POST("/v1/containers/{container}/stop", path)}
        >
          <p>Its processes end, so its memory and connections are lost. Its files stay, and it can be started again.</p>
        </DialogButton>
      )}
      <DialogButton label="Remove" title={`Remove ${name}?`} danger action={remove}>
        <p>The container is stopped and deleted with its files. Only its volumes stay. This cannot be undone.</p>
      </DialogButton>
    </>
  );
}

function Migrate({ container }: { container: View }) {
  const [, navigate] = useLocation();
  const migrate = async (fields: Fields) => {
    const params = { ...pathOf(container.container).params, query: { restart: fields.raw("restart") !== "" } };
    const request = { params, body: { prefer: fields.optional("target") } };
    const { offer } = await bodyOf(http.POST("/v1/containers/{container}/migrate", request));
    navigate(`/handoffs/${offer}`);
  };
  return (
    <DialogButton label="Migrate" title={`Migrate ${container.name}`} button={MIGRATE_BUTTON} action={migrate}>
      <p>The other sites bid for the container, and it moves to the best bidder. If none bids, it stays where it is.</p>
      <TargetInput label="Preferred target" owners={[container.owner]} />
      {container.moves_as_files && container.kind === "stateful" && (
        <Checkbox name="restart" label="Move it without its memory; another architecture gets only its volumes" />
      )}
    </DialogButton>
  );
}
