<?php
// The pages of `cargo xtask bench app`. All files are in data/.
const FILES = 40;
chdir(__DIR__ . '/data');
switch ($_GET['do'] ?? '') {
    case 'create':
        for ($number = 0; $number < FILES; $number++) {
            file_put_contents("page-$number.txt", str_repeat('x', 2000));
        }
        exit('created');
    case 'read':
        // Five calls for each file, as a wiki looks for a cached page, and then reads its source.
        for ($number = $bytes = 0; $number < FILES; $number++) {
            if (!file_exists("page-$number.cache") && filemtime("page-$number.txt")) {
                $file = fopen("page-$number.txt", 'r');
                $bytes += strlen(fread($file, 2000));
                fclose($file);
            }
        }
        exit("read $bytes bytes");
    case 'upload':
        exit(move_uploaded_file($_FILES['file']['tmp_name'], 'upload.bin') ? 'stored' : 'failed');
    case 'remove':
        echo md5_file('upload.bin');
        unlink('upload.bin');
        exit;
    default:
        exit('no file calls');
}
