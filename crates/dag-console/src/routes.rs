//! The one table of routes. Each names the method of the API whose roles it obeys.
//!
//! The process test `console_web::every_route_is_listed` fails until it says who may use a new route.

use axum::http::Method;

use crate::sign_in;
use crate::web::Route;

pub fn table() -> Vec<Route> {
    vec![
        // Sign-in.
        Route::open(Method::POST, "/sign-in/links", sign_in::pages::issue_link).for_programs(),
        Route::open(Method::POST, "/sign-in/again", sign_in::pages::print_link),
        Route::open(Method::GET, "/sign-in/{token}", sign_in::pages::offer),
        Route::open(Method::POST, "/sign-in/{token}", sign_in::pages::redeem),
        Route::open(Method::POST, "/sign-out", sign_in::pages::sign_out),
        // Assets, overview, databases and readiness.
        Route::open(Method::GET, "/assets/{name}", crate::layout::assets::file),
        Route::get("/", "GetStatus", crate::pages::overview::page),
        Route::get("/databases", "GetStatus", crate::pages::databases::all),
        Route::get("/databases/{name}", "GetStatus", crate::pages::databases::one),
        Route::get("/nodes/{name}", "GetStatus", crate::pages::nodes::one),
        Route::get("/readiness", "LintDag", crate::pages::readiness::page),
        // Graphs and the timeline.
        Route::get("/graphs", "GetCounters", crate::history::graphs::page),
        Route::get("/timeline", "ListEvents", crate::history::timeline::page),
        Route::post(
            "/timeline/notes",
            crate::history::timeline::NOTES_OBEY,
            crate::history::timeline::add_note,
        )
        .without_nodes(),
        Route::peer(crate::history::exchange::PATH, crate::history::exchange::serve),
        // Changes and operations.
        Route::get("/plan/switchover", "PlanMove", crate::changes::plan),
        Route::post("/plan/switchover", "MoveDatabase", crate::changes::apply),
        Route::get("/plan/drain", "PlanDrain", crate::changes::plan),
        Route::post("/plan/drain", "DrainNode", crate::changes::apply),
        Route::get("/plan/reseed", "PlanSeed", crate::changes::plan),
        Route::post("/plan/reseed", "StartSeed", crate::changes::apply),
        Route::get("/plan/activation", "PlanSiteActivation", crate::changes::plan),
        Route::post("/plan/activation", "ActivateSite", crate::changes::apply),
        Route::get("/operations", "ListOperations", crate::operations::list),
        Route::get("/operations/{number}", "ListOperations", crate::operations::one),
        Route::post("/operations/{number}/cancel", "CancelOperation", crate::operations::cancel),
        Route::get("/operations/requests/{id}", "FindOperation", crate::operations::request),
        // Mailboxes.
        Route::get("/mailboxes", "SearchMessageTrace", crate::pages::mailboxes::form),
        Route::post("/mailboxes", "SearchMessageTrace", crate::pages::mailboxes::search),
    ]
}
