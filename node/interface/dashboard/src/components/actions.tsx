// Forms and buttons that change something at the site. Each shows its progress and its error.

import { Button, CopyButton, Modal, TextInput, type ButtonProps } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { Check, Copy, Download, Search } from "lucide-react";
import { isValidElement, useEffect, useRef, useState, type ReactNode } from "react";
import { queries } from "../api/client";
import { download } from "../api/streams";
import { Problem } from "./feedback";
import { toastError } from "./Toasts";

/** The values of a submitted form, by the names of its inputs. */
export class Fields {
  constructor(private readonly data: FormData) {}

  /** As typed: for passwords and text areas. */
  raw(name: string): string {
    const value = this.data.get(name);
    return typeof value === "string" ? value : "";
  }

  text(name: string): string {
    return this.raw(name).trim();
  }

  /** Null if the input is empty or absent. */
  optional(name: string): string | null {
    return this.text(name) || null;
  }

  file(name: string): File | undefined {
    const value = this.data.get(name);
    return value instanceof File ? value : undefined;
  }

  /** The number times `unit`, rounded; null if the input is empty or absent. */
  number(name: string, unit = 1): number | null {
    return this.text(name) === "" ? null : Math.round(Number(this.text(name)) * unit);
  }
}

/** Whether the component is still on the page. An action goes on when the user leaves. */
export function useIsShown() {
  const isShown = useRef(false);
  useEffect(() => {
    isShown.current = true;
    return () => {
      isShown.current = false;
    };
  }, []);
  return isShown;
}

/** Runs an action, then fetches again everything that is shown. */
function useAction<T>(action: (input: T) => Promise<unknown>, onError: (error: unknown) => void) {
  return useMutation({ mutationFn: action, gcTime: 0, onError, onSuccess: () => void queries.invalidateQueries() });
}

interface FormProps {
  submit: string;
  action: (fields: Fields) => Promise<unknown>;
  danger?: boolean;
  onCancel?: () => void;
  /** Shown above the buttons while the action runs. */
  progress?: ReactNode;
  children?: ReactNode;
}

/** A form that keeps what was typed if its action fails. */
export function Form({ submit, action, danger, onCancel, progress, children }: FormProps) {
  const isShown = useIsShown();
  const { mutate, isPending, error } = useAction(action, (failure) => {
    if (!isShown.current) toastError(failure);
  });
  return (
    <form
      className="form"
      // A browser cannot point at an invalid input inside a closed section.
      onInvalidCapture={({ target }) => (target as HTMLElement).closest("details")?.setAttribute("open", "")}
      onSubmit={(event) => {
        event.preventDefault();
        if (!isPending) mutate(new Fields(new FormData(event.currentTarget)));
      }}
    >
      {children}
      <Problem error={error} />
      {isPending && progress}
      <div className="actions form-buttons">
        {onCancel && (
          <Button variant="default" onClick={onCancel} data-autofocus={danger ? true : undefined}>
            {isPending ? "Continue in the background" : "Cancel"}
          </Button>
        )}
        <Button type="submit" color={danger ? "red" : undefined} loading={isPending}>
          {submit}
        </Button>
      </div>
    </form>
  );
}

interface DialogProps extends Omit<FormProps, "onCancel" | "submit"> {
  label: string;
  title: string;
  submit?: string;
  button?: ButtonProps;
}

/** A button that asks in a dialog before it acts. If the action returns an element, the dialog shows it. */
export function DialogButton({ label, title, submit = label, button, action, ...form }: DialogProps) {
  const [isOpen, setOpen] = useState(false);
  const [result, setResult] = useState<ReactNode>(null);
  const close = () => setOpen(false);
  const act = async (fields: Fields) => {
    const outcome = await action(fields);
    // The user may have closed the dialog while the action ran.
    setOpen(isValidElement(outcome));
    if (isValidElement(outcome)) setResult(outcome);
  };
  return (
    <>
      <Button
        variant="default"
        className={form.danger ? "danger" : undefined}
        {...button}
        onClick={() => setOpen(true)}
      >
        {label}
      </Button>
      <Modal
        opened={isOpen}
        onClose={close}
        onExitTransitionEnd={() => setResult(null)}
        title={title}
        lockScroll={false}
        closeOnClickOutside={!result}
        closeButtonProps={{ "aria-label": "Close" }}
      >
        {result ? (
          <div className="form">
            {result}
            <div className="actions form-buttons">
              <Button onClick={close} autoFocus>
                Done
              </Button>
            </div>
          </div>
        ) : (
          <Form {...form} submit={submit} action={act} onCancel={close} />
        )}
      </Modal>
    </>
  );
}

/** The look of a button in a table's row. */
export const IN_ROW: ButtonProps = { size: "compact-sm", variant: "default" };

/** A button that acts at once. */
export function ActionButton({ action, ...button }: ButtonProps & { action: () => Promise<unknown> }) {
  const { mutate, isPending } = useAction<undefined>(action, toastError);
  const onClick = () => mutate(undefined);
  return <Button variant="default" {...button} loading={isPending} onClick={onClick} />;
}

export function DownloadButton({ url, file, ...button }: ButtonProps & { url: string; file: string }) {
  const { mutate, isPending } = useMutation({ mutationFn: () => download(url, file), onError: toastError });
  const icon = <Download size={15} />;
  return <Button variant="default" leftSection={icon} {...button} loading={isPending} onClick={() => mutate()} />;
}

/** A secret that the site shows only once, with a button that copies it. */
export function Secret({ value, children }: { value: string; children: ReactNode }) {
  return (
    <>
      <p>{children}</p>
      <code className="secret">{value}</code>
      <CopyButton value={value}>
        {({ copied, copy }) => (
          <Button variant="light" leftSection={copied ? <Check size={16} /> : <Copy size={16} />} onClick={copy}>
            {copied ? "Copied" : "Copy"}
          </Button>
        )}
      </CopyButton>
    </>
  );
}

export function SearchInput({
  label,
  value,
  onChange,
}: {
  label: string;
  value: string;
  onChange: (text: string) => void;
}) {
  return (
    <TextInput
      className="search"
      type="search"
      aria-label={label}
      placeholder={label}
      leftSection={<Search size={16} />}
      value={value}
      onChange={(event) => onChange(event.currentTarget.value)}
    />
  );
}
