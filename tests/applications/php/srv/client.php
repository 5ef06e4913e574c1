<?php
// Requests each path of its input from the server in its argument, over one connection, and prints each answer as a line.
$curl = curl_init();
curl_setopt_array($curl, [CURLOPT_RETURNTRANSFER => true, CURLOPT_PROXY => '', CURLOPT_TIMEOUT => 120]);
while (($path = fgets(STDIN)) !== false) {
    curl_setopt($curl, CURLOPT_URL, "http://$argv[1]" . trim($path));
    $body = curl_exec($curl);
    $status = curl_getinfo($curl, CURLINFO_RESPONSE_CODE);
    echo $status === 200 ? '' : "failed: $status " . curl_error($curl), strtr(trim($body), "\r\n", '  '), "\n";
    usleep(20_000);
}
