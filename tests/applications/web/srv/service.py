"""Stores each posted number in PostgreSQL and passes it through Mosquitto, over connections that it keeps.

Every tenth request also opens new connections to both, by name."""

import os
import queue
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import paho.mqtt.client as mqtt
import psycopg2

database = psycopg2.connect(host=os.environ["DATABASE"], user="postgres")
database.autocommit = True
cursor = database.cursor()
cursor.execute("CREATE TABLE IF NOT EXISTS posted (n bigint)")

messages = queue.Queue()
broker = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, reconnect_on_failure=False)
broker.on_message = lambda _client, _data, message: messages.put(message.payload)
broker.connect("broker")
broker.subscribe("numbers", qos=1)
broker.loop_start()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        cursor.execute("SELECT count(*) FROM posted")
        self.answer(b"%d" % cursor.fetchone())

    def do_POST(self):
        number = int(self.rfile.read(int(self.headers["Content-Length"])))
        if number % 10 == 0:
            psycopg2.connect(host=os.environ["DATABASE"], user="postgres").close()
            socket.create_connection(("broker", 1883)).close()
        cursor.execute("INSERT INTO posted VALUES (%s) RETURNING n", [number])
        broker.publish("numbers", cursor.fetchone()[0], qos=1)
        self.answer(messages.get(timeout=60))

    def answer(self, body):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


ThreadingHTTPServer(("", 8000), Handler).serve_forever()
