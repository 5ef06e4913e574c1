// The inputs with which a user chooses a password.

import { PasswordInput } from "@mantine/core";
import { ApiError } from "../api/error";
import type { Fields } from "./actions";

const LENGTH_MIN = 10;

export function NewPasswordInputs({ label }: { label: string }) {
  const common = { autoComplete: "new-password", required: true, withAsterisk: false };
  return (
    <>
      <PasswordInput
        name="new"
        label={label}
        description={`At least ${LENGTH_MIN} characters.`}
        minLength={LENGTH_MIN}
        {...common}
      />
      <PasswordInput name="repeated" label="Repeat it" {...common} />
    </>
  );
}

export function newPassword(fields: Fields): string {
  if (fields.raw("new") === fields.raw("repeated")) return fields.raw("new");
  throw new ApiError("The two passwords differ", "Type the same password in both fields.");
}
