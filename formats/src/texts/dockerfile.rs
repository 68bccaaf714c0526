//! The findings in a Dockerfile, and in a Compose file's key `build`.

scp_model::catalogue! {
    image_built_from(file) = "the city builds the image from {file}";
    not_built_because_of_settings(file, settings) = "{file} is not used, because these settings do not apply to its image: {settings}";
    build_with_pull_policy() = "To build the image instead, push its sources, and add `pull_policy: build`";
    dockerfile_missing(file) = "the Dockerfile {file} is not among the pushed files";
    dockerfile_source_missing(name) = "the build reads ./{name}, which is not among the pushed files";
    dockerfile_source_add_or_unignore() = "Add it to the folder, and check that no ignore file excludes it";
    push_folder_with_sources() = "Push the whole folder or an archive of it, or name a finished image under `image`";
    change_line_or_build_elsewhere() = "Change the line, or build the image on another computer and push that";
    dockerfile_exposes_no_port(port) = "the file has no EXPOSE, so requests go to the port that the image names, or else to {port}";
    dockerfile_cache_mount_stays() = "a cache mount is an ordinary directory here, whose files stay in the stage";
    push_accepts_dockerfile() = "A push accepts this Dockerfile";
    push_refuses_dockerfile() = "A push refuses this Dockerfile as it is";
    builds_need_upgrade() = "the city cannot build a Dockerfile until all of its servers are upgraded";

    dockerfile_unsupported(what) = "{what} is not supported";
    dockerfile_invalid_instruction(cause) = "the instruction is not valid: {cause}";
    dockerfile_unknown_form() = "this form of the instruction is not supported";
    dockerfile_too_large() = "the file, or the text of its variables, is too large";
    dockerfile_must_start_with_from() = "the file must start with FROM, which only ARG may precede";
    dockerfile_lacks_stage(name) = "the file has no stage {name}";
    dockerfile_repeats_stage(name) = "two stages have the name {name}";
    dockerfile_stage_not_earlier(name) = "the stage {name} must come earlier in the file";
    dockerfile_invalid_image(name) = "{name} is not the name of an image; an argument in it may lack its value";
    dockerfile_invalid_pattern(pattern) = "the pattern {pattern} is not valid, or there are too many";
    dockerfile_needs_name_and_value() = "each word must have the form NAME=VALUE";
    dockerfile_needs_argument(name) = "the argument {name} needs a value";
    dockerfile_word_not_closed() = "a quotation mark or a brace is not closed";
    dockerfile_add_downloads_nothing() = "ADD does not download here; use RUN with curl, wget or git";
    dockerfile_add_unpacks_nothing() = "ADD does not unpack archives here; use COPY, and RUN with tar";
    dockerfile_setcap_fails() = "setcap fails in a sandbox, where every user can listen at low ports without it";
}
