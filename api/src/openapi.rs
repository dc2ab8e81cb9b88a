//! The description of the API in OpenAPI 3.1, made from the types of the operations.

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};
use torus_dial::{Access, Name, Role, User};
use torus_metadata::Privilege;

use crate::input::Empty;
use crate::jobs::Job;
use crate::operation::Operation;
use crate::reply::Error;
use crate::{PREFIX, operations};

/// Generators of clients need each status by its number.
const FAILURES: [u16; 13] = [400, 401, 403, 404, 409, 412, 413, 422, 429, 500, 503, 504, 507];

pub fn description() -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|it| it.definitions_path = "/components/schemas".into());
    let (mut inputs, mut outputs) =
        (settings.clone().into_generator(), settings.for_serialize().into_generator());
    let mut paths = json!({});
    for operation in operations::all() {
        let method = operation.route.method.as_str().to_lowercase();
        paths[format!("{PREFIX}{}", operation.route.path)][method] =
            describe(operation, &mut inputs, &mut outputs);
    }
    let failure = content("The request has failed.", outputs.subschema_for::<Error>());
    let mut schemas = inputs.take_definitions(true);
    schemas.extend(outputs.take_definitions(true));
    let token = json!({
        "type": "http",
        "scheme": "bearer",
        "description": "From 'torusctl login --ttl TIME'.",
    });
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Torus",
            "version": "1",
            "description": "Sizes are in bytes, and moments in milliseconds since 1970.",
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": { "Failure": failure },
            "securitySchemes": { "token": token },
        },
    })
}

fn describe(
    operation: &Operation,
    inputs: &mut SchemaGenerator,
    outputs: &mut SchemaGenerator,
) -> Value {
    let mut described = json!({
        "operationId": operation.route.id,
        "summary": operation.route.summary,
        "tags": [operation.route.path.split('/').nth(1)],
        "x-commands": operation.route.commands,
        "x-roles": roles(operation.route.needs),
        "parameters": parameters(operation, inputs),
        "responses": { "200": content("The result.", (operation.result)(outputs)) },
    });
    for status in FAILURES {
        described["responses"][status.to_string()] =
            json!({ "$ref": "#/components/responses/Failure" });
    }
    if operation.is_versioned {
        let tag = json!({ "description": "For If-Match.", "schema": { "type": "string" } });
        described["responses"]["200"]["headers"] = json!({ "ETag": tag });
    }
    if operation.is_change() {
        described["responses"]["202"] =
            content("The change goes on as this job.", outputs.subschema_for::<Job>());
    }
    let body = (operation.body)(inputs);
    if body != inputs.subschema_for::<Empty>() {
        // No body counts as an empty one.
        let name = body.get("$ref").and_then(|it| it.as_str()?.rsplit('/').next());
        let is_required =
            name.and_then(|it| inputs.definitions().get(it)?.get("required")).is_some();
        described["requestBody"] = content("At most 64 KiB.", body);
        described["requestBody"]["required"] = is_required.into();
    }
    described
}

fn parameters(operation: &Operation, inputs: &mut SchemaGenerator) -> Vec<Value> {
    let fields = (operation.parameters)(inputs).to_value();
    let fields = fields["properties"].as_object().into_iter().flatten().map(|(name, schema)| {
        let is_in_path = operation.route.path.contains(&format!("{{{name}}}"));
        json!({
            "name": name,
            "in": if is_in_path { "path" } else { "query" },
            "required": is_in_path,
            "schema": schema,
        })
    });
    let headers = [
        (
            "Idempotency-Key",
            "Any unique text. A repeated request with it gets the first result, and changes nothing.",
        ),
        ("If-Match", "The change is made only if the thing on its path still has this ETag."),
        ("Prefer", "With `respond-async`, the job is returned at once."),
    ];
    let header = |(name, about)| {
        let schema = json!({ "type": "string" });
        json!({ "name": name, "in": "header", "description": about, "schema": schema })
    };
    fields.chain(headers.into_iter().filter(|_| operation.is_change()).map(header)).collect()
}

/// Those that may call an operation. Some of its fields may need more, and a client has only its own volumes.
fn roles(needs: Privilege) -> Vec<&'static str> {
    let client = Role::Client([(1, Access::Write)].into());
    let all = [Role::Admin, Role::Operator, Role::Automation, Role::Viewer, client];
    let may = |role: &Role| needs.is_held_by(&User::new(Name::from_text("any"), role.clone()));
    all.into_iter().filter(may).map(|role| role.name()).collect()
}

fn content(description: &str, schema: schemars::Schema) -> Value {
    json!({ "description": description, "content": { "application/json": { "schema": schema } } })
}
