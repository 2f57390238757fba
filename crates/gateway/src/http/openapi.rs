//! The OpenAPI 3.1 document, generated from the route table and the schemas of the request and response
//! types.

use std::collections::BTreeMap;

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Value as Json, json};

use super::call::Access;
use super::parameters::{CONTEXT, ETAG, Parameter, SESSION, STALENESS};
use super::problem::{Code, MEDIA_TYPE, Problem};
use super::route::{MediaType, ResponseSpec, Route};

pub(crate) fn document(routes: &[Route]) -> Json {
    let settings = SchemaSettings::draft2020_12()
        .for_serialize()
        .with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut schemas = settings.into_generator();
    let mut paths = json!({});
    for route in routes {
        paths[route.path.replace('*', "")][route.method.to_lowercase()] = operation(route, &mut schemas);
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "chinwag", "version": env!("CARGO_PKG_VERSION"), "description": env!("CARGO_PKG_DESCRIPTION") },
        "paths": paths,
        "components": {
            "schemas": schemas.take_definitions(true),
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer", "description": "A token \
                from `chinwag auth credential create`. Required if the server uses TLS, and for administration." } },
        },
    })
}

fn operation(route: &Route, schemas: &mut SchemaGenerator) -> Json {
    let parameter = |parameter: &Parameter| {
        let mut object = header(parameter);
        (object["name"], object["in"], object["required"]) =
            (json!(parameter.name), json!(parameter.location), json!(parameter.is_required));
        object
    };
    let parameters: Json = route.parameters.iter().map(parameter).collect();
    let mut operation =
        json!({ "operationId": route.id, "summary": route.summary, "parameters": parameters });
    let mut problems = route.problems.to_vec();
    problems.push(Code::TooMuch);
    if problems.contains(&Code::Unavailable) {
        problems.push(Code::Overloaded);
    }
    if route.is_administrative_change() {
        problems.push(Code::NotIdempotent);
    }
    if route.access != Access::Public {
        operation["security"] = if matches!(route.access, Access::BucketAdmin | Access::Admin) {
            json!([{ "token": [] }])
        } else {
            json!([{ "token": [] }, {}])
        };
        problems.extend([Code::Invalid, Code::Unauthorized, Code::Forbidden]);
    }
    if let Some(body) = &route.body {
        operation["requestBody"] =
            json!({ "required": body.1.is_some(), "content": content(std::slice::from_ref(body), schemas) });
        problems.extend([Code::TooSlow, Code::TooLarge]);
    }
    let mut respond = |status: u16, description: &str, bodies: &[MediaType], headers: &[Parameter]| {
        let headers: Json = headers.iter().map(|parameter| (parameter.name, header(parameter))).collect();
        operation["responses"][status.to_string()] =
            json!({ "description": description, "content": content(bodies, schemas), "headers": headers });
    };
    route.responses.iter().for_each(|&ResponseSpec(status, description, bodies, headers)| {
        respond(status, description, bodies, headers)
    });
    let mut by_status = BTreeMap::<_, Vec<Code>>::new();
    problems.into_iter().for_each(|code| by_status.entry(code.status().as_u16()).or_default().push(code));
    for (status, codes) in by_status {
        let lines: Vec<_> = codes
            .iter()
            .map(|code| code.description())
            .map(|error| format!("`{}`: {} {}", error.code, error.meaning, error.hint))
            .collect();
        let headers: &[Parameter] = match codes[0] {
            Code::NoValue => &[CONTEXT, SESSION, STALENESS],
            Code::Mismatch => &[ETAG, SESSION],
            _ => &[],
        };
        respond(
            status,
            &lines.join("\n\n"),
            &[MediaType(MEDIA_TYPE, Some(SchemaGenerator::subschema_for::<Problem>))],
            headers,
        );
    }
    operation
}

fn header(parameter: &Parameter) -> Json {
    let schema: Json = parameter.schema.parse().expect("the schemas in the route table are valid JSON");
    json!({ "description": parameter.description, "schema": schema })
}

fn content(bodies: &[MediaType], schemas: &mut SchemaGenerator) -> Json {
    let raw = || json!({ "type": "string", "format": "binary" });
    bodies
        .iter()
        .map(|MediaType(name, schema)| {
            (*name, json!({ "schema": schema.map_or_else(raw, |generate| generate(schemas).into()) }))
        })
        .collect()
}
