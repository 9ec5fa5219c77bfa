//! The `sim` binary; see [`ottla_sim::run_with_arguments`].

fn main() -> anyhow::Result<()> {
    ottla_sim::run_with_arguments(std::env::args_os())
}
