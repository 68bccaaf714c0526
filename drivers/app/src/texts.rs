//! The sentences of this crate that reach users.

scp_model::catalogue! {
    share_not_mounted() = "its share is not mounted";
    app_has_updated_itself(count, files) = "the application has replaced {count} files of its package, as an updater does, so two versions would be mixed. Add --conflicts package to install the whole package, or --conflicts keep:PATH,keep:PATH for changes of your own. The files: {files}";
    package_lacks_sources(image) = "the package does not have the sources of {image}";
    base_has_triggers() = "the base image has ONBUILD instructions, which are not supported; choose another image";
    base_left_cache(image) = "{image} has just been removed from the server's cache; push again";
    copied_path_missing(path) = "{path} does not exist, or .dockerignore excludes it";
    stage_has_too_many_steps(limit) = "the stage has more than {limit} steps that change files";
    cannot_be_mounted_in_step() = "a mount needs a file or a directory as its source, and a target outside /proc, /dev, /sys and the other mounts";
    step_made_no_progress(seconds) = "the command made no progress for {seconds} s";
    member_trouble(service, trouble) = "service {service} {trouble}";
    member_not_ready(service) = "service {service} is not ready yet";
    page_worked_before(why) = "{why}, but worked in the previous release";
    member_is_unhealthy(why) = "is unhealthy: {why}";
    member_has_failed(why) = "has failed: {why}";
    member_keeps_crashing(why) = "keeps crashing: {why}";
    member_is_restarting(why) = "is restarting: {why}";
    member_supervisor_ended() = "its supervisor has ended";
}
