// The sign-in form: Kafka credentials, or the access code of `ottla console`.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Field, Notice, Options, Problem } from "../components/basics";
import { call, toFailure } from "../lib/api";
import { useForm } from "../lib/hooks";
import type { Failure } from "../lib/types";

export function SignIn({ mechanisms, onSignedIn }: { mechanisms: string[]; onSignedIn: () => void }): JSX.Element {
  const [form, bind] = useForm({ user: "", password: "", mechanism: mechanisms[0] ?? "" });
  const [state, setState] = useState<{ isBusy?: boolean; error?: Failure }>({});
  const submit = (event: Event): void => {
    event.preventDefault();
    setState({ isBusy: true });
    call("sign-in", form).then(onSignedIn, (thrown) => {
      const { exit, message, hint } = toFailure(thrown);
      const check = mechanisms.length > 1 ? "Check the user name, the password and the mechanism." : null;
      setState({
        error: {
          exit,
          message: message.includes("SASL_AUTHENTICATION_FAILED") ? "authentication failed" : message,
          hint: exit === "Denied" ? check : hint,
        },
      });
    });
  };
  return (
    <form class="card" onSubmit={submit}>
      <h1>Sign in</h1>
      {mechanisms.length > 0 ? (
        <>
          <p class="muted">Use your Kafka credentials. Your ACLs and quotas apply here too.</p>
          <Field label="User">
            <input required autocomplete="username" {...bind("user")} />
          </Field>
          <Field label="Password">
            <input required type="password" autocomplete="current-password" {...bind("password")} />
          </Field>
          {mechanisms.length > 1 && (
            <Field label="Mechanism">
              <select {...bind("mechanism")}>
                <Options of={mechanisms} />
              </select>
            </Field>
          )}
        </>
      ) : (
        <Field label="Access code" hint="The ottla console command printed it when it started.">
          <input required type="password" autocomplete="one-time-code" {...bind("password")} />
        </Field>
      )}
      {!isSecureContext && (
        <Notice tone="warning">This connection is not encrypted. Others on the network can read what you enter.</Notice>
      )}
      {state.error && <Problem error={state.error} />}
      <button type="submit" class="primary" disabled={state.isBusy}>
        Sign in
      </button>
    </form>
  );
}
