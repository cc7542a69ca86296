//! What only a cluster that is mixed with release 0.4 needs. Delete this module with the next release.

use active_manager::health::Code;
use dag_api::admin::v1::GetStatusResponse;
use dag_types::DagVersion;

/// Copies the warning about an old DAG version into the first response. A node of release 0.4 does not know that an
/// upgraded node serves nothing at that version, and would report a healthy DAG.
pub(crate) fn add_version_warning(responses: &mut [GetStatusResponse]) {
    let warning_of = |status: &GetStatusResponse| {
        status.warnings.iter().find(|it| it.code == Code::DagVersionTooOld.name()).cloned()
    };
    if let [best, others @ ..] = responses
        && best.dag_version < DagVersion::SERVING.0
        && warning_of(best).is_none()
    {
        best.warnings.splice(..0, others.iter().find_map(warning_of));
    }
}
