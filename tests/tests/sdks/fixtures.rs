//! Runs each SDK's tests of its fixtures. Go's are in the package that [`super::slips`] tests.

use anyhow::Result;

use super::install::{self, SDKS, shell};
use super::slips::passes;

const INSTALL_TOOLS: &str = "bin/python -m pip install --quiet --disable-pip-version-check --no-compile \
                             --target tools -r source/requirements-fixtures.txt";

#[tokio::test(flavor = "multi_thread")]
async fn python_fixtures_run_the_guide_in_any_surroundings() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let project = install::python().await?;
    shell(project, INSTALL_TOOLS).await?;
    // This copy of the script finds the guide.
    passes(project, &format!("PYTHONPATH=tools bin/python '{SDKS}/python/tests/fixtures.py'")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_fixtures_work_in_any_surroundings() -> Result<()> {
    latitude_tests::needs!(SDKS);
    passes(install::typescript().await?, "node source/test/fixtures.mjs").await
}
