import { Upload } from "lucide-react";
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
      <input type="file" aria-label={label} required onChange={(event) => onChange(event.currentTarget.files?.[0])} />
    </div>
  );
}
