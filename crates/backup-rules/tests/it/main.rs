//! The rules of a backup against a model of a DAG, and in single cases.

mod agent;
mod dag;
mod model;
mod restores;
