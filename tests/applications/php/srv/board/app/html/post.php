<?php
// Writes an author's next number to PostgreSQL, to Redis and to the shared volume. Answers with the author's count of posts, if
// all three agree on it.
[$author, $number] = [basename($_GET['author']), (int) $_GET['number']];

$database = new PDO('pgsql:host=db;user=postgres', options: [PDO::ATTR_PERSISTENT => true]);
$database->prepare('INSERT INTO posts VALUES (?, ?)')->execute([$author, $number]);
$rows = $database->prepare('SELECT count(*) FROM posts WHERE author = ?');
$rows->execute([$author]);

$cache = new Redis();
$cache->connect('cache');

file_put_contents("$author.txt", "$number\n", FILE_APPEND | LOCK_EX);
echo implode(' or ', array_unique([$rows->fetchColumn(), $cache->incr($author), count(file("$author.txt"))]));
