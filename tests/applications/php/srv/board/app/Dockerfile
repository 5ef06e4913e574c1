FROM php
COPY fpm.conf crontab /etc/
COPY --chown=www-data:www-data html /var/www/board
CMD ["php-fpm8.4", "--fpm-config", "/etc/fpm.conf"]
