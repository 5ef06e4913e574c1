// The images at one of the operator's sites: what needs each, and the removal of the others.

import { Checkbox, NativeSelect } from "@mantine/core";
import { Package } from "lucide-react";
import { useState } from "react";
import { useSearchParams } from "wouter";
import { api, bodyOf, http } from "../api/client";
import { sortedSites, useMesh } from "../api/live";
import { useHasRole } from "../api/session";
import { uploadImage, type Step } from "../api/streams";
import type { Schemas } from "../api/types";
import { DialogButton, IN_ROW, SearchInput, type Fields } from "../components/actions";
import { DataTable } from "../components/DataTable";
import { Empty, Loaded, Notice } from "../components/feedback";
import { ArchiveInputs } from "../components/FileDrop";
import { Card, Figure, Page } from "../components/layout";
import { StepProgress } from "../components/StepProgress";
import { toast } from "../components/Toasts";
import { Id, When } from "../components/values";
import { bytes, count, matches, NONE, plural, shortId } from "../format";
import { isOwnHost } from "../logic/rights";

type Store = Schemas["StoredImageList"]["sites"][number];
type Image = Store["images"][number];

const nameOf = ({ names, reference, image }: Image) => names.join(", ") || (reference ?? shortId(image));
const isRemovable = (image: Image) => image.needed_by.length === 0 && image.origin !== "host";
const imagesOf = (list: Schemas["StoredImageList"]) => list.sites.flatMap((store) => store.images);

const needsOf = ({ needed_by }: Image) =>
  needed_by
    .map(({ kind, name }) => {
      const what = kind.replace("-", " ");
      return kind === "container" || !name ? (name ?? what) : `${name} (${what})`;
    })
    .join(", ");

export default function Images() {
  const mesh = useMesh();
  const [address, setAddress] = useSearchParams();
  const [search, setSearch] = useState("");
  const hosts = sortedSites(mesh.sites).filter((one) => isOwnHost(one) || one.site === mesh.site);
  const site = address.get("site") ?? mesh.site;
  const list = api.useQuery("get", "/v1/images/stored", { params: { query: { site } } }, { refetchInterval: 15_000 });
  const actions = useHasRole("deployer") && (
    <>
      <Prune site={site} />
      {site === mesh.site && <UploadButton />}
    </>
  );
  return (
    <Page title="Images" lead="The images at each of your sites, and what needs them." actions={actions}>
      <div className="toolbar">
        <SearchInput label="Search images" value={search} onChange={setSearch} />
        <NativeSelect
          aria-label="Site"
          data={hosts.map((host) => ({ value: host.site, label: `At ${host.name}` }))}
          value={site}
          onChange={(event) => setAddress({ site: event.currentTarget.value })}
        />
      </div>
      <Loaded query={list}>
        {({ sites }) => sites.map((store) => <Stored key={store.site} store={store} search={search} />)}
      </Loaded>
    </Page>
  );
}

function Stored({ store, search }: { store: Store; search: string }) {
  const { images, limit_bytes: limit, free_bytes: free } = store;
  return (
    <>
      {store.note && <Notice tone="info" title={store.note} />}
      <div className="figures">
        <Figure label="Images" value={count(images.length)}>
          {count(images.filter(isRemovable).length)} can be removed
        </Figure>
        <Figure label="Size" value={bytes(store.used_bytes)}>
          {limit ? `of at most ${bytes(limit)}` : "no limit is set"}
        </Figure>
        {free != null && (
          <Figure label="Free" value={bytes(free)}>
            on their disk
          </Figure>
        )}
      </div>
      <Card flush>
        <DataTable
          rows={images.filter(
            (image) => matches(search, nameOf(image), needsOf(image)) || image.image.startsWith(search),
          )}
          rowKey={(row) => row.image}
          empty={<Empty icon={Package} title={search ? "No image matches" : "No images at this site"} />}
          columns={[
            { title: "Name", cell: nameOf },
            { title: "Id", cell: (row) => <Id id={row.image} />, nowrap: true },
            { title: "Size", cell: (row) => bytes(row.size_bytes), numeric: true },
            { title: "Origin", cell: (row) => row.origin, nowrap: true },
            { title: "Needed by", cell: (row) => needsOf(row) || <span className="muted">nothing</span> },
            {
              title: "Last used",
              cell: (row) => (row.last_used_ms ? <When ms={row.last_used_ms} /> : NONE),
            },
            useHasRole("deployer") && {
              title: "",
              cell: (row) => isRemovable(row) && <Remove image={row} store={store} />,
            },
          ]}
        />
      </Card>
    </>
  );
}

function Remove({ image, store }: { image: Image; store: Store }) {
  const remove = async () => {
    await http.POST("/v1/images/remove", { body: { image: image.image, site: store.site } });
    toast(`Removed ${nameOf(image)}`);
  };
  return (
    <DialogButton label="Remove" title={`Remove ${nameOf(image)}?`} danger button={IN_ROW} action={remove}>
      <p>
        It is deleted at <bdi>{store.site_name}</bdi>. {image.origin !== "pulled" && "This may be its only copy."}
      </p>
    </DialogButton>
  );
}

function Prune({ site }: { site: string }) {
  const prune = async (fields: Fields) => {
    const removed = await bodyOf(
      http.POST("/v1/images/prune", { body: { site, uploads: fields.text("uploads") !== "" } }),
    );
    toast(
      `Removed ${plural(imagesOf(removed).length, "image")}`,
      removed.sites.flatMap((store) => store.note ?? []),
    );
  };
  return (
    <DialogButton label="Prune" title="Remove the images that nothing needs?" danger action={prune}>
      <PrunePreview site={site} />
    </DialogButton>
  );
}

function PrunePreview({ site }: { site: string }) {
  const [uploads, setUploads] = useState(false);
  const preview = api.useQuery("post", "/v1/images/prune", { body: { site, uploads, dry_run: true } }, { gcTime: 0 });
  return (
    <>
      <Checkbox
        name="uploads"
        label="Also uploads, which no registry may have"
        checked={uploads}
        onChange={() => setUploads(!uploads)}
      />
      <Loaded query={preview}>
        {(list) => (
          <DataTable
            rows={imagesOf(list)}
            rowKey={(row) => row.image}
            pageSize={8}
            empty={<p className="muted">No image would be removed.</p>}
            columns={[
              { title: "To be removed", cell: nameOf },
              { title: "Size", cell: (row) => bytes(row.size_bytes), numeric: true },
            ]}
          />
        )}
      </Loaded>
    </>
  );
}

function UploadButton() {
  const [step, setStep] = useState<Step>();
  const upload = async (fields: Fields) => {
    const file = fields.file("file");
    if (file) toast(`Uploaded ${await uploadImage(file, fields.text("tag"), setStep)}`);
  };
  return (
    <DialogButton
      label="Upload"
      title="Upload an image"
      button={{ variant: "filled" }}
      action={upload}
      progress={step && <StepProgress step={step} />}
    >
      <ArchiveInputs />
    </DialogButton>
  );
}
