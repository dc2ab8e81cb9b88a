//! `documents DIR`: writes the manual pages and the shell completions of the programs where a package
//! that is staged in DIR has them.

use std::env;
use std::error::Error;
use std::fs;
use std::path::Path;

use clap::CommandFactory;
use clap_complete::Shell;
use torus_cli::{blk, csi, ctl, daemon};

const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions"),
    (Shell::Zsh, "zsh/vendor-completions"),
    (Shell::Fish, "fish/vendor_completions.d"),
];

fn main() -> Result<(), Box<dyn Error>> {
    let root = env::args_os().nth(1).ok_or("usage: documents DIR")?;
    let share = Path::new(&root).join("usr/share");
    let manual = share.join("man/man1");
    fs::create_dir_all(&manual)?;
    for program in [
        daemon::Arguments::command(),
        ctl::Arguments::command(),
        blk::Arguments::command(),
        csi::Arguments::command(),
    ] {
        let name = program.get_name().to_owned();
        for (shell, folder) in COMPLETIONS {
            let folder = share.join(folder);
            fs::create_dir_all(&folder)?;
            clap_complete::generate_to(shell, &mut program.clone(), &name, folder)?;
        }
        clap_mangen::generate_to(program, &manual)?;
    }
    Ok(())
}
