<?php
// Runs before every script on PHP 7. Ignores errors for habits that were harmless in earlier versions.
set_error_handler(static function ($level, $message) {
    $harmless = [
        // Since 7.2. Such code calls session_set_save_handler() next, which has the intended effect.
        "Cannot set 'user' save handler",
    ];
    foreach ($harmless as $text) {
        if (strpos($message, $text) !== false) {
            return true;
        }
    }
    return false;
}, E_RECOVERABLE_ERROR);

if (get_cfg_var('scp.auto_prepend_file')) {
    require get_cfg_var('scp.auto_prepend_file');
}
