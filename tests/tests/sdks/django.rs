//! Runs the tests of the Python SDK's backends for Django.

use anyhow::Result;
use tokio::sync::OnceCell;

use super::install::{self, shell};
use super::slips::passes;

/// Links `django` to a cached directory with the pinned packages, and with Django's own tests, which only its source
/// package has. An interrupted installation leaves nothing under the final name.
const INSTALL: &str = r#"
    pins=source/requirements-django.txt
    cached="${XDG_CACHE_HOME:-$HOME/.cache}/latitude/tools/django-$(cksum < $pins | cut -d ' ' -f 1)"
    if [ ! -d "$cached" ]; then
        pip="bin/python -m pip --quiet --disable-pip-version-check"
        new="$cached.$$"
        trap 'rm -rf "$new"' EXIT
        $pip install --target "$new/packages" -r $pins
        $pip download --no-deps --no-binary django --dest download "$(grep '^django==' $pins)"
        source=$(basename download/*.tar.gz .tar.gz)
        tar -xzf "download/$source.tar.gz" -C "$new" --strip-components 1 \
            "$source/tests/cache" "$source/tests/sessions_tests"
        mv "$new" "$cached"
    fi
    ln -s "$cached" django"#;

async fn script_passes(script: &str) -> Result<()> {
    static INSTALLED: OnceCell<String> = OnceCell::const_new();
    let project = install::python().await?;
    INSTALLED.get_or_try_init(|| shell(project, INSTALL)).await?;
    let path = "$PWD/django/packages:$PWD/django/tests";
    passes(project, &format!(r#"PYTHONPATH="{path}" bin/python source/tests/{script}"#)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backends_pass_the_suites_of_django() -> Result<()> {
    latitude_tests::needs!(SDKS);
    script_passes("django_suites.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_keeps_logins_and_logouts_through_a_partition() -> Result<()> {
    latitude_tests::needs!(SDKS);
    script_passes("django_regions.py").await
}
