//! What every request passes before and after its handler.
//!
//! It is one layer of the router, because each further one would copy all those below it for every
//! request.

use axum::extract::{Request, State};
use axum::http::header::DATE;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use dunlin_front::Pass;

use super::{App, access, session, unheeded};
use crate::keyspace_id::Naming;
use crate::problem::Problem;
use crate::request::{checksums, operation_id};

/// Checks a request, gives it its rights and its session, and counts its answer.
pub(super) async fn pass(State(app): State<App>, mut request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let deviates = app.link.time().is_some_and(operation_id::deviates);
    // Tokens and operation ids are judged by this time. Probes must not wait for a node.
    if deviates && request.uri().path().starts_with("/v1/") {
        app.link.refresh_time().await;
    }
    let admitted = async {
        access::check(&app.access, &mut request).await?;
        let body = std::mem::take(request.body_mut());
        *request.body_mut() = Pass::of(request.extensions()).guard(body);
        unheeded::refuse(&app, &mut request).await?;
        checksums::verify(&mut request)?;
        let naming = Naming::of(request.headers())?;
        session::begin(&app, &mut request).map(|session| (session, naming))
    };
    let admitted = admitted.await;
    let pass = Pass::of(request.extensions());
    let response = match admitted {
        Ok((session, naming)) => session::end(session, naming.around(next.run(request)).await),
        Err(problem) => problem.into_response(),
    };
    let refusal = if method.is_safe() && response.status().is_success() {
        // A read can take a minute. A write that was sent has to report its outcome.
        pass.check().err()
    } else {
        // The handler only knows that the body of the request has failed.
        pass.abort()
    };
    let mut response = refusal.map_or(response, |it| Problem::from(it).into_response());
    if let Some(date) = operation_id::date(deviates.then(|| app.link.time()).flatten()) {
        response.headers_mut().insert(DATE, date);
    }
    app.metrics.answered(&method, response.status());
    response
}
