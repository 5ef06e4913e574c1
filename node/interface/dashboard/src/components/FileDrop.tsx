import { TextInput } from "@mantine/core";
import { Upload } from "lucide-react";
import { useState } from "react";
import { bytes } from "../format";

interface Props {
  label: string;
  hint: string;
  file: File | undefined;
  onChange: (file: File | undefined) => void;
}

/** A file input that fills its frame, so that the browser handles a click, a key and a dropped file alike. */
export function FileDrop({ label, hint, file, onChange }: Props) {
  return (
    <div className="file-drop">
      <Upload size={22} />
      <strong>{file ? file.name : `Choose or drop the ${label.toLowerCase()}`}</strong>
      <span className="muted">{file ? bytes(file.size) : hint}</span>
      <input
        type="file"
        name="file"
        aria-label={label}
        required
        onChange={(event) => onChange(event.currentTarget.files?.[0])}
      />
    </div>
  );
}

/** The inputs `file` and `tag` of an image's upload. */
export function ArchiveInputs() {
  const [file, setFile] = useState<File>();
  return (
    <div className="form">
      <FileDrop
        label="Image archive"
        hint="From docker save, or an OCI layout in a tar file."
        file={file}
        onChange={setFile}
      />
      <TextInput name="tag" label="Image name" placeholder="The name in the archive" maxLength={255} />
    </div>
  );
}
