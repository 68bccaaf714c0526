<?php
// Any warning fails the request, so that no failed write is acknowledged.
set_error_handler(fn ($level, $message) => throw new ErrorException($message));

function sql(string $statement, array $values = []): array
{
    return pg_fetch_all(pg_query_params(pg_connect(getenv('DATABASE_URL')), $statement, $values));
}

// Returns a reply of one value, or null for nil.
function redis(string $command): ?string
{
    static $socket;
    $socket ??= fsockopen('redis', 6379);
    fwrite($socket, "$command\r\n");
    $reply = trim(fgets($socket));
    return match ($reply[0]) {
        ':' => substr($reply, 1),
        '$' => $reply === '$-1' ? null : trim(fgets($socket)),
    };
}
