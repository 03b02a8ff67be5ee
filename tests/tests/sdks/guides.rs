//! Runs the programs of each SDK's guide, and its example, and the program of the README.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use latitude_client::Level;
use latitude_tests::cli::Cli;
use latitude_tests::eventually;
use latitude_tests::fixture::{RunDir, TIMEOUT, turn};
use latitude_tests::single::Single;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::install::{self, SDKS, run, shell};
use super::url;

/// A page, and how its blocks run as one program.
struct Guide<'a> {
    page: &'a str,
    /// The language of the blocks, and the file that they are joined in.
    blocks: (&'static str, &'static str),
    script: &'static str,
    /// The start of a line that prints, and of its comment with the output.
    prints: (&'static str, &'static str),
    /// The page shows at least this many lines of output. With fewer, the test has missed its blocks.
    outputs_min: usize,
}

impl Guide<'_> {
    /// Runs the page against a new node, and then `example` against the same node.
    async fn check(
        &self,
        project: &Path,
        example: impl AsyncFnOnce(&Single, &Path) -> Result<()>,
    ) -> Result<()> {
        let (_turn, dir) = (turn().await, RunDir::new("sdk-guide")?);
        let node =
            Single::start(&dir.path().join("store"), Single::free_address()?, &["--adversary"])?;
        node.serves().await?;
        let address = node.address().to_string();
        for line in self.page.lines().filter_map(|line| line.strip_prefix("latitude admin ")) {
            Cli::new(&[node.address()], dir.path()).ok(&format!("admin {line}")).await?;
        }
        let fence = format!("```{}\n", self.blocks.0);
        let blocks = self.page.split(&fence).skip(1).filter_map(|rest| rest.split_once("```"));
        let program: String =
            blocks.map(|(code, _)| code.replace("127.0.0.1:7400", &address)).collect();
        std::fs::write(project.join(self.blocks.1), &program)?;
        let prints = program.lines().filter(|line| line.trim_start().starts_with(self.prints.0));
        let expected: Vec<_> =
            prints.filter_map(|line| Some(line.split_once(self.prints.1)?.1)).collect();
        let printed = timeout(5 * TIMEOUT, shell(project, self.script)).await??;
        ensure!(expected.len() >= self.outputs_min && printed.lines().eq(expected), "{printed}");
        example(&node, dir.path()).await?;
        node.stop().await?;
        dir.discard();
        Ok(())
    }
}

/// Starts a web server of an example on a free port.
fn serve(mut command: Command, node: &Single) -> Result<(Child, SocketAddr)> {
    let web = Single::free_address()?;
    command.arg(url(&[node.address()])).arg(web.port().to_string());
    Ok((command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?, web))
}

async fn curl(dir: &Path, words: String) -> Result<String> {
    let mut curl = Command::new("curl");
    curl.current_dir(dir).args(["-sSf", "--noproxy", "*"]).args(words.split(' '));
    eventually("the example serves", async || run(&mut curl).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_prints_what_the_readme_says() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let page = std::fs::read_to_string(format!("{SDKS}/../README.md"))?;
    let guide = Guide {
        page: &page,
        blocks: ("python", "readme.py"),
        script: "bin/python readme.py",
        prints: ("print(", "  # "),
        outputs_min: 2,
    };
    let no_example = async |_: &Single, _: &Path| Ok(());
    guide.check(install::python().await?, no_example).await
}

#[tokio::test(flavor = "multi_thread")]
async fn python_prints_what_its_page_says_and_a_cookie_carries_a_cart() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let guide = Guide {
        page: include_str!("../../../docs/guide/python.md"),
        blocks: ("python", "guide.py"),
        script: "bin/python guide.py",
        prints: ("print(", "  # "),
        outputs_min: 11,
    };
    let project = install::python().await?;
    let example = async |node: &Single, dir: &Path| {
        let open = format!(
            "import latitude; watch = latitude.connect('{}').watch('')",
            url(&[node.address()])
        );
        let mut python = Command::new(project.join("bin/python"));
        timeout(TIMEOUT, run(python.args(["-c", &open])))
            .await
            .context("an open watch prevents the exit")??;
        let mut carts = Vec::new();
        for item in ["book", "tea"] {
            let mut server = Command::new(project.join("bin/python"));
            server.arg(format!("{SDKS}/python/examples/web_sessions.py"));
            let (_server, web) = serve(server, node)?;
            carts.push(curl(dir, format!("-b jar -c jar -X POST http://{web}/{item}")).await?);
        }
        ensure!(carts == ["book\n", "book, tea\n"], "{carts:?}");
        Ok(())
    };
    guide.check(project, example).await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_prints_what_its_page_says_and_two_config_services_agree() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let guide = Guide {
        page: include_str!("../../../docs/guide/typescript.md"),
        blocks: ("ts", "guide.ts"),
        script: "source/node_modules/.bin/tsc --strict --skipLibCheck --module nodenext --target es2023 \
                 --types node guide.ts config-service.ts; node guide.js",
        prints: ("console.log(", " // "),
        outputs_min: 11,
    };
    let project = install::typescript().await?;
    let example = async |node: &Single, dir: &Path| {
        let start = || {
            let mut server = Command::new("node");
            server.arg(project.join("config-service.js"));
            serve(server, node)
        };
        let ((_first, first), (_second, second)) = (start()?, start()?);
        for mode in ["fast", "safe"] {
            curl(dir, format!("-X PUT -d {mode} http://{first}/mode")).await?;
            eventually("the other process has the value", async || {
                ensure!(curl(dir, format!("http://{second}/mode")).await?.trim() == mode);
                Ok(())
            })
            .await?;
        }
        Ok(())
    };
    guide.check(project, example).await
}

#[tokio::test(flavor = "multi_thread")]
async fn go_prints_what_its_page_says_and_a_standby_takes_over_the_jobs() -> Result<()> {
    latitude_tests::needs!(SDKS);
    let guide = Guide {
        page: include_str!("../../../docs/guide/go.md"),
        blocks: ("go", "main.go"),
        script: "go mod tidy; go run -buildvcs=false .",
        prints: ("fmt.Println(", " // "),
        outputs_min: 11,
    };
    let project = install::go().await?;
    let example = async |node: &Single, _: &Path| {
        let keys = node.client().keyspace("default").with_level(Level::Strict);
        let start = || {
            let mut runner = Command::new(project.join("jobrunner"));
            runner
                .arg(url(&[node.address()]))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .kill_on_drop(true)
                .spawn()
        };
        let is_run = async |job: &str| {
            // `--adversary` drops some replies.
            eventually("the job is stored", async || {
                Ok(keys.put(format!("jobs/{job}"), "work").await?)
            })
            .await?;
            eventually("the job is done", async || {
                keys.get(format!("done/{job}")).await?.value.context("no result")
            })
            .await
        };
        let mut first = start()?;
        is_run("one").await?;
        let _standby = start()?;
        let pid = first.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        kill_process(pid.context("the runner has exited")?, Signal::TERM)?;
        ensure!(timeout(TIMEOUT, first.wait()).await??.success());
        is_run("two").await.map(drop)
    };
    guide.check(project, example).await
}

#[tokio::test(flavor = "multi_thread")]
async fn typescript_passes_the_tests_of_its_options_and_its_json() -> Result<()> {
    latitude_tests::needs!(SDKS);
    shell(install::typescript().await?, "node source/test/api.mjs").await.map(drop)
}
