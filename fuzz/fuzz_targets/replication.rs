#![cfg_attr(fuzzing, no_main)]
basalt_fuzz::target!(basalt_fuzz::replication::run, basalt_fuzz::replication::seeds);
