// The pages of a user who is not signed in: sign-in, registration, and an invitation's link.

import { Divider, PasswordInput, TextInput } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState, type ReactNode } from "react";
import { Link, useLocation } from "wouter";
import { api, bodyOf, http, setIdentity } from "../api/client";
import { leaveForProvider, RETURN_PATH, returnFromProvider } from "../api/oidc";
import { Form, type Fields } from "../components/actions";
import { Loading, Notice, Problem } from "../components/feedback";
import { useTitle } from "../components/layout";
import { newPassword, NewPasswordInputs } from "../components/passwords";
import { Brand } from "../components/Shell";

export default function Entrance({ secret }: { secret: string | undefined }) {
  const [path] = useLocation();
  const { data: auth } = api.useQuery("get", "/v1/auth");
  if (secret !== undefined) return <Invitation key={secret} secret={secret} />;
  if (path === RETURN_PATH) return <ProviderReturn />;
  return path === "/register" && auth?.registration === "approval" ? <Register /> : <SignIn />;
}

function Frame({ title, children }: { title: string; children: ReactNode }) {
  useTitle(title);
  return (
    <main className="entrance">
      <Brand />
      <div className="card form">
        <h1>{title}</h1>
        {children}
      </div>
    </main>
  );
}

function NameInput() {
  return (
    <TextInput
      name="name"
      label="User name"
      autoComplete="username"
      autoCapitalize="none"
      maxLength={63}
      required
      withAsterisk={false}
      autoFocus
    />
  );
}

function SignIn() {
  const { data: auth } = api.useQuery("get", "/v1/auth");
  const signIn = async (fields: Fields) => {
    const body = { name: fields.text("name"), password: fields.raw("password") };
    setIdentity(await bodyOf(http.POST("/v1/auth/login", { body })));
  };
  return (
    <Frame title="Sign in">
      {auth?.has_admin === false && !auth.oidc_issuer && (
        <Notice
          tone="info"
          title="This site has no admin yet"
          remedy="Run `godwit user invite --role admin` on its machine, and open the link that it prints."
        />
      )}
      {auth?.oidc_issuer && (
        <>
          <Form submit="Use single sign-on" action={leaveForProvider}>
            <p className="muted">Your account at {new URL(auth.oidc_issuer).host}</p>
          </Form>
          <Divider label="or as a user of this site" />
        </>
      )}
      <Form submit="Sign in" action={signIn}>
        <NameInput />
        <PasswordInput name="password" label="Password" autoComplete="current-password" required withAsterisk={false} />
      </Form>
      <p className="muted">
        No account?{" "}
        {auth?.registration === "approval" ? <Link href="/register">Register</Link> : "Ask an admin for an invitation"}.
        For a lost password, ask an admin for a reset link.
      </p>
    </Frame>
  );
}

function ProviderReturn() {
  const [, navigate] = useLocation();
  const finish = async () => {
    const [identity, page] = await returnFromProvider();
    // Also takes the code out of the browser's history.
    navigate(page, { replace: true });
    setIdentity(identity);
    return null;
  };
  const { error } = useQuery({
    queryKey: ["oidc"],
    queryFn: finish,
    staleTime: "static",
    retry: false,
    refetchOnWindowFocus: false,
  });
  return (
    <Frame title="Single sign-on">
      {error ? <Problem error={error} /> : <Loading />}
      <Link href="/sign-in">Back to sign-in</Link>
    </Frame>
  );
}

function Register() {
  const [isWaiting, setWaiting] = useState(false);
  const register = async (fields: Fields) => {
    await http.POST("/v1/auth/register", { body: { name: fields.text("name"), password: newPassword(fields) } });
    setWaiting(true);
  };
  return (
    <Frame title="Register">
      {isWaiting ? (
        <Notice
          tone="info"
          title="Your account waits for approval"
          remedy="Ask an admin of this site to approve it, then sign in."
        />
      ) : (
        <Form submit="Register" action={register}>
          <p className="muted">An admin of this site approves your account and chooses its role.</p>
          <NameInput />
          <NewPasswordInputs label="Password" />
        </Form>
      )}
      <Link href="/sign-in">Back to sign-in</Link>
    </Frame>
  );
}

function Invitation({ secret }: { secret: string }) {
  const [, navigate] = useLocation();
  const { data, error } = useQuery({
    queryKey: ["invitation", secret],
    queryFn: () => bodyOf(http.POST("/v1/auth/invitation", { body: { secret } })),
    staleTime: "static",
  });
  const redeem = async (fields: Fields) => {
    const body = { secret, name: fields.optional("name"), password: newPassword(fields) };
    const identity = await bodyOf(http.POST("/v1/auth/redeem", { body }));
    // Also takes the secret out of the browser's history.
    navigate("/", { replace: true });
    setIdentity(identity);
  };
  if (!data) {
    return (
      <Frame title="Invitation">
        {error ? <Problem error={error} /> : <Loading />}
        <Link href="/sign-in">Go to sign-in</Link>
      </Frame>
    );
  }
  const rights = `the role ${data.role}${data.tenant ? ` in the tenant ${data.tenant}` : ""}`;
  return (
    <Frame title={data.user ? "Set a new password" : "Create your account"}>
      <Form submit={data.user ? "Set password" : "Create account"} action={redeem}>
        <p className="muted">
          {data.user ? `This link resets the password of ${data.user}.` : `You are invited with ${rights}.`}
        </p>
        {!data.user && <NameInput />}
        <NewPasswordInputs label="Password" />
      </Form>
    </Frame>
  );
}
