import { Button, Modal } from "@mantine/core";
import { useDisclosure } from "@mantine/hooks";
import type { Schemas } from "../../api/types";
import { DownloadButton, IN_ROW } from "../../components/actions";
import { Facts } from "../../components/layout";
import { SiteLink } from "../../components/values";
import { shortId } from "../../format";

/** Shows a record's whole message, and downloads its proof. */
export function RecordButtons({ record }: { record: Schemas["RecordView"] }) {
  const [isOpen, { open, close }] = useDisclosure();
  const id = record.record;
  return (
    <span className="actions">
      <Button {...IN_ROW} onClick={open}>
        Details
      </Button>
      <DownloadButton {...IN_ROW} url={`/v1/records/${id}/proof`} file={`${shortId(id)}.proof`}>
        Proof
      </DownloadButton>
      <Modal
        opened={isOpen}
        onClose={close}
        title={`Record ${shortId(id)}`}
        size="xl"
        lockScroll={false}
        closeButtonProps={{ "aria-label": "Close" }}
      >
        <div className="form">
          <p>{record.summary}</p>
          <Facts
            facts={{
              Kind: record.kind,
              "Signed by": <SiteLink id={record.author} name={record.author_name} />,
              Id: <code>{id}</code>,
            }}
          />
          <pre className="log" tabIndex={0}>
            {isOpen && JSON.stringify({ message: record.message, attributes: record.attributes }, null, 2)}
          </pre>
        </div>
      </Modal>
    </span>
  );
}
