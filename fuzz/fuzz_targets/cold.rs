#![cfg_attr(fuzzing, no_main)]
basalt_fuzz::target!(basalt_fuzz::cold::run, basalt_fuzz::cold::seeds);
