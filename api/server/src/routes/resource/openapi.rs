//! OpenAPI entries for the generic resource routes, with the same wording for every kind.

use utoipa::{
    IntoParams, PartialSchema, ToSchema,
    openapi::{
        ContentBuilder, HttpMethod, OpenApi, Ref, RefOr, ResponseBuilder,
        path::{OperationBuilder, ParameterBuilder, ParameterIn},
        request_body::RequestBodyBuilder,
        schema::{ArrayBuilder, ObjectBuilder, Schema, Type},
    },
};

use super::Served;
use crate::v1::{
    CreateQuery, DeleteQuery, LabelsChange, ListQuery, OneQuery, PROBLEM_JSON, Problem, Resource,
    ResourceKind,
};

const JSON: &str = "application/json";

/// Adds the schema and all that it refers to, and returns its name.
fn add_schema<S: ToSchema>(document: &mut OpenApi, name: String) -> String {
    let mut parts = Vec::new();
    S::schemas(&mut parts);
    let schemas = &mut document.components.get_or_insert_default().schemas;
    schemas.extend(parts);
    schemas.insert(name.clone(), S::schema());
    name
}

fn operation(id: &str, summary: String) -> OperationBuilder {
    let problem = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
    let problem = ResponseBuilder::new().description("a problem").content(PROBLEM_JSON, problem);
    OperationBuilder::new()
        .tag("resources")
        .operation_id(Some(id))
        .summary(Some(summary))
        .response("default", problem)
}

fn of_schema(name: &str) -> utoipa::openapi::Content {
    ContentBuilder::new().schema(Some(Ref::from_schema_name(name))).build()
}

/// Adds the labels field, which the bodies of all kinds have.
fn add_labels(document: &mut OpenApi, name: &str) {
    let schema = document.components.get_or_insert_default().schemas.get_mut(name);
    if let (Some(RefOr::T(Schema::Object(body))), RefOr::T(Schema::Object(labels))) =
        (schema, LabelsChange::schema())
    {
        body.properties.extend(labels.properties);
    }
}

/// The schema of a page, as `v1::List` is serialised.
fn page_of(item: &str) -> RefOr<Schema> {
    let next = ObjectBuilder::new().schema_type(Type::String);
    let next = next.description(Some("Give it as `page_token` to get the next page; absent on the last."));
    let items = ArrayBuilder::new().items(Ref::from_schema_name(item));
    ObjectBuilder::new().property("items", items).required("items").property("next_page_token", next).into()
}

pub(super) fn describe<T: Served>(document: &mut OpenApi) {
    let path = T::View::PATH;
    let word = T::View::WORD;
    add_schema::<T::View>(document, T::View::name().into_owned());

    let view = add_schema::<Resource<T::View>>(document, format!("{}Resource", T::View::name()));
    let list = format!("{}List", T::View::name());
    document.components.get_or_insert_default().schemas.insert(list.clone(), page_of(&view));

    let create = add_schema::<T::Create>(document, T::Create::name().into_owned());
    let change = add_schema::<T::Change>(document, T::Change::name().into_owned());
    for body in [&create, &change] {
        add_labels(document, body);
    }
    add_schema::<Problem>(document, "Problem".into());

    let item_response =
        |description: &str| ResponseBuilder::new().description(description).content(JSON, of_schema(&view));
    let body = |name: &str| RequestBodyBuilder::new().content(JSON, of_schema(name)).build();
    let id = |verb: &str| format!("{verb}_{}", path.replace('-', "_"));
    let name_parameter = || {
        let parameter = ParameterBuilder::new().name("name").parameter_in(ParameterIn::Path);
        parameter.description(Some("id or name")).build()
    };

    let collection_path = format!("/v1/{path}");
    let item_path = format!("/v1/{path}/{{name}}");
    let mut add = |path: &str, method, operation: OperationBuilder| {
        document.paths.add_path_operation(path, vec![method], operation);
    };
    let in_query = || Some(ParameterIn::Query);

    let listed = operation(&id("list"), format!("Each {word} that the caller may see."));
    let listed = listed.parameters(Some(ListQuery::into_params(in_query)));
    let page = ResponseBuilder::new().description("those of one page").content(JSON, of_schema(&list));
    add(&collection_path, HttpMethod::Get, listed.response("200", page));

    let created = operation(&id("create"), format!("A new {word}."));
    let created = created.parameters(T::KIND.has_trash().then(|| CreateQuery::into_params(in_query)));
    add(
        &collection_path,
        HttpMethod::Post,
        created.request_body(Some(body(&create))).response("201", item_response("the created object")),
    );

    for (method, verb, summary, change) in [
        (HttpMethod::Get, "show", format!("One {word}."), None),
        (
            HttpMethod::Patch,
            "change",
            format!("Change a {word}: what is given, and nothing else."),
            Some(&change),
        ),
        (HttpMethod::Delete, "delete", format!("Delete a {word} that nothing uses."), None),
    ] {
        let parameters = match method {
            HttpMethod::Delete => DeleteQuery::into_params(in_query),
            _ => OneQuery::into_params(in_query),
        };

        let operation =
            operation(&id(verb), summary).parameter(name_parameter()).parameters(Some(parameters));
        let operation = operation.request_body(change.map(|change| body(change)));
        let (status, response) = match method {
            HttpMethod::Delete => ("204", ResponseBuilder::new().description("it is gone")),
            _ => ("200", item_response("as it is now")),
        };
        add(&item_path, method, operation.response(status, response));
    }
}
