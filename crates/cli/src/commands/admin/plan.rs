//! What would move.

use latitude_client::Admin;
use latitude_client::wire::{PlanRequest, RegionReplicas};

use crate::args::PlanArgs;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::render;

pub(super) async fn run(
    args: PlanArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let join = args.join.into_iter();
    let plan = admin.plan(PlanRequest {
        join: join.map(|(of, replicas)| RegionReplicas { region: of.into(), replicas }).collect(),
        decommission: args.decommission.into_iter().map(|node| node.0).collect(),
    });
    let plan = plan.await?;
    match output.format() {
        Format::Text => output.line(&render::plan(&plan))?,
        Format::Json => output.json(&render::plan_json(&plan))?,
    }
    Ok(())
}
