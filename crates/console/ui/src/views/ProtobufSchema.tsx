// Takes the Protobuf schema of a topic whose records have no schema ids.

import type { JSX } from "preact";
import { Field } from "../components/basics";
import { Dialog } from "../components/dialogs";
import { useForm } from "../lib/hooks";
import { loadSchema, saveSchema } from "../lib/pasted_schema";

export function ProtobufSchema({ topic, onSaved }: { topic: string; onSaved: () => void }): JSX.Element {
  const [form, bind] = useForm(loadSchema(topic) ?? { source: "", keyMessage: "", valueMessage: "" });

  const save = async (): Promise<string[]> => {
    const schema = { ...form, keyMessage: form.keyMessage.trim(), valueMessage: form.valueMessage.trim() };
    const isStored = saveSchema(topic, form.source.trim() === "" ? null : schema);

    onSaved();
    return isStored ? [] : ["The browser did not store the schema, so it lasts until the page is reloaded"];
  };

  return (
    <Dialog title={`Protobuf schema of ${topic}`} submit="Use schema" onSubmit={save}>
      <Field
        label="Contents of the .proto file"
        hint="It may import Google's and Confluent's common types. Only this browser keeps it. Without it, fields are shown by number."
      >
        <textarea class="mono" rows={12} spellcheck={false} {...bind("source")} />
      </Field>
      <div class="row">
        <Field label="Value message">
          <input class="mono" placeholder="the first that no other uses" {...bind("valueMessage")} />
        </Field>
        <Field label="Key message">
          <input class="mono" placeholder="none" {...bind("keyMessage")} />
        </Field>
      </div>
    </Dialog>
  );
}
