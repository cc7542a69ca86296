//! The one table of routes. Each names the method of the API whose roles it obeys.
//!
//! The process test `console_web::every_route_is_listed` fails until it says who may use a new route.

use axum::http::Method;

use crate::changes::proposal::once;
use crate::console::Route;
use crate::lookup::desk;
use crate::pages::mailboxes::{self, edit, recovery};
use crate::reports;
use crate::sign_in;
use crate::status_page::{self, NOTES_OBEY};

/// The method whose roles are `operator` and `support`.
const SUPPORT: &str = "SearchMessageTrace";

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
        Route::get("/manual/{*path}", "GetStatus", crate::pages::manual::page),
        // Probes and availability.
        Route::get("/service", "GetStatus", crate::probes::page::page),
        Route::get("/service.json", "GetStatus", crate::probes::page::json).for_programs(),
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
        // Notes for the status page.
        Route::get("/notices", "GetStatus", status_page::desk::page),
        Route::post("/notices", NOTES_OBEY, status_page::desk::submit).without_nodes(),
        Route::get("/api/notices", "GetStatus", status_page::api::list).for_programs(),
        Route::post("/api/notices", NOTES_OBEY, status_page::api::publish)
            .without_nodes()
            .for_programs(),
        Route::post("/api/notices/plan", NOTES_OBEY, status_page::api::plan)
            .without_nodes()
            .for_programs(),
        Route::peer(status_page::exchange::PATH, status_page::exchange::serve),
        // Baselines.
        Route::get("/baselines", "GetCounters", crate::baselines::page::page),
        Route::post(
            "/baselines/reset",
            crate::history::timeline::NOTES_OBEY,
            crate::baselines::page::reset,
        )
        .without_nodes()
        .for_programs(),
        // Changes and operations.
        Route::get("/plan/switchover", "PlanMove", crate::changes::plan),
        Route::post("/plan/switchover", "MoveDatabase", crate::changes::apply),
        Route::get("/plan/drain", "PlanDrain", crate::changes::plan),
        Route::post("/plan/drain", "DrainNode", crate::changes::apply),
        Route::get("/plan/undrain", "ChangeActivation", crate::changes::undrain::plan),
        Route::post("/plan/undrain", "ChangeActivation", |it| {
            once(it, crate::changes::undrain::apply)
        }),
        Route::get("/plan/reseed", "PlanSeed", crate::changes::plan),
        Route::post("/plan/reseed", "StartSeed", crate::changes::apply),
        Route::get("/plan/activation", "PlanSiteActivation", crate::changes::plan),
        Route::post("/plan/activation", "ActivateSite", crate::changes::apply),
        Route::get("/plan/recovery", "PlanSiteActivation", crate::changes::plan),
        Route::post("/plan/recovery", "ActivateSite", crate::changes::apply),
        Route::get("/operations", "ListOperations", crate::operations::list),
        Route::get("/operations/{number}", "ListOperations", crate::operations::one),
        Route::post("/operations/{number}/cancel", "CancelOperation", crate::operations::cancel),
        Route::get("/operations/requests/{id}", "FindOperation", crate::operations::request),
        // Evidence reports and links for customers.
        Route::get("/reports", SUPPORT, reports::form),
        Route::post("/reports", SUPPORT, reports::create),
        Route::open(Method::GET, reports::STYLE_PATH, reports::style),
        Route::post("/api/measurements", SUPPORT, reports::measurements)
            .without_nodes()
            .for_programs(),
        Route::get("/links", SUPPORT, desk::page),
        Route::post("/links", SUPPORT, desk::issue_by_form).without_nodes(),
        Route::post("/links/revoke", SUPPORT, desk::revoke_by_form).without_nodes(),
        Route::get("/api/links", SUPPORT, desk::list_for_programs).for_programs(),
        Route::post("/api/links", SUPPORT, desk::issue_for_programs).without_nodes().for_programs(),
        Route::post("/api/links/revoke", SUPPORT, desk::revoke_for_programs)
            .without_nodes()
            .for_programs(),
        // Mailboxes.
        Route::get("/mailboxes", "ListAccounts", mailboxes::form),
        Route::post("/mailboxes", "ListAccounts", mailboxes::search),
        Route::post(edit::ROUTE, "SetAccounts", |it| once(it, edit::submit)),
        Route::post(recovery::ROUTE, recovery::OBEYS, |it| once(it, recovery::submit)),
    ]
}
