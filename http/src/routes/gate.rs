//! What every request passes before and after its handler.
//!
//! It is one layer of the router, because each further one would copy all those below it for every
//! request.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::{App, access, session, unheeded};

/// Checks a request, gives it its rights and its session, and counts its answer.
pub(super) async fn pass(State(app): State<App>, mut request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let admitted = async {
        access::check(&app.access, &mut request).await?;
        unheeded::refuse(&app, &mut request).await?;
        session::begin(&app, &mut request)
    };
    let response = match admitted.await {
        Ok(session) => session::end(session, next.run(request).await),
        Err(problem) => problem.into_response(),
    };
    app.metrics.answered(&method, response.status());
    response
}
